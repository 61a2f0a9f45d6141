"""Runs each line of its input as a command, because each start of Django takes a second."""

import io
import sys

import django
from django.core.management import call_command

django.setup()
from django.contrib.contenttypes.models import ContentType  # noqa: E402

for line in sys.stdin:
    output = io.StringIO()
    ContentType.objects.clear_cache()
    try:
        call_command(*line.split(), stdout=output, stderr=output)
    except Exception as error:
        print(f"{type(error).__name__}: {error}", file=output)
    print(output.getvalue().replace("\n", " "), flush=True)
