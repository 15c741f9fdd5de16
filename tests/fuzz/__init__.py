"""Coverage-guided fuzzing of meshnode's parsers with atheris. It is not part of the default test run.

    pip install -e '.[test,fuzz]'
    cd tests && python -m fuzz [TARGET ...] [--seconds 300]

A target is one module in `targets/` with two functions:

- `seeds()` returns valid inputs.
- `check(data)` parses one input and returns whether it was accepted. It catches only the parser's documented error;
  any other exception is a finding. It recomputes checksums and signatures, so that mutations get past them.

Corpora and failing inputs are kept in `build/fuzz/TARGET`. `python -m fuzz TARGET --replay FILE` runs one input.
"""
