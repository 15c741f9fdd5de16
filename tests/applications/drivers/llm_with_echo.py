"""Run the llm command with a model that answers locally, added through its plugin interface."""

import llm
from llm.cli import cli
from llm.plugins import pm


class Echo(llm.Model):
    model_id = "echo"

    def execute(self, prompt, stream, response, conversation):
        yield f"echo {prompt.prompt}"


class Plugin:
    @llm.hookimpl
    def register_models(self, register):
        register(Echo())


pm.register(Plugin())
cli()
