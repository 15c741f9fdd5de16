"""Run one of the applications in this folder: `console.py MODULE`, with the path of its file in DATABASE.

Each input line is a JSON list of a function's name and its arguments. Each output line is the result, as JSON.
"""

import importlib
import json
import sys

if __name__ == "__main__":
    application = importlib.import_module(sys.argv[1])
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(getattr(application, name)(*arguments)), flush=True)
