"""Runs a copy for each line of its input, because each start of Django takes a second.

A line has the aliases, and code that runs when the command first prints a certain word.
"""

import io
import json
import sys
from contextlib import redirect_stdout

import django
from django.core.management import CommandError, call_command
from django.db import connections


class Output(io.StringIO):
    def write(self, text):
        names = {"call_command": call_command, "connections": connections}
        exec(code_at_output.pop(text.partition(" ")[0], ""), names)
        return super().write(text)


django.setup()
for line in sys.stdin:
    aliases, code_at_output = json.loads(line)
    with redirect_stdout(Output()) as output:
        try:
            call_command("dqlite_copy", *aliases, stderr=output)
        except CommandError as error:
            print("error:", error)
    print(output.getvalue().replace("\n", " "), flush=True)
