"""What counts as the code of a step."""

import subprocess
import sys

import pytest

FILES = {
    "main.py": """
import functools, re
import prompts
from models import Model, Request

LIMIT, TAGS = 5, {"a", "b", "c"}
model = Model("small")
ask = functools.partial(prompts.render, tone="kind")

def unrelated():
    return 1

shout = "{}!".format

def step(text, request: list[Request], top=3):
    from late import clean
    request[0].prompt(shout(prompts.QUERY), getattr(prompts, "FOOTER"))
    return [model.call(ask(clean(word))) for word in re.split(" ", text) if word in TAGS][:LIMIT]
""",
    "prompts.py": """
from sqlalchemy import column, select

TEMPLATE, OTHER = "Dear {}", 1
FOOTER, AGE = "Regards", 18
QUERY = select(column("name")).where(column("age") > AGE)

def render(text, tone):
    return TEMPLATE.format(text)
""",
    "models.py": """
class Model:
    TEMPERATURE = 0.1
    def __init__(self, name):
        self.name = name
    def call(self, text):
        return text.upper()

class Request:
    "Answer briefly."
    def prompt(self):
        return "Why?"
""",
    "late.py": "def clean(word):\n    return word.strip()\n",
}
PRINT = "import main; from arqonbus.tasks.reach import digest_of; print(digest_of(main.step))"


def digest(directory, old="", new=""):
    assert any(old in text for text in FILES.values())
    for name, text in FILES.items():
        (directory / name).write_text(text.replace(old, new))
    return subprocess.check_output([sys.executable, "-B", "-c", PRINT], cwd=directory, timeout=60)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    return digest(tmp_path_factory.mktemp("original"))


def test_comments_positions_and_unreached_code_do_not_count(original, tmp_path):
    assert digest(tmp_path, "    return 1\n", "    # Moves the step.\n\n    return 2\n") == original
    assert digest(tmp_path, '"Dear {}", 1', '"Dear {}", 2') == original


@pytest.mark.full
def test_each_function_and_constant_that_it_reaches_counts(original, tmp_path):
    edits = [("= 5", "= 6"), ("top=3", "top=4"), ("Dear", "Hi"), ('"kind"', '"curt"'), ('"small"', '"large"')]
    edits += [("0.1", "0.2"), ("upper", "lower"), ("strip", "rstrip"), ('"c"}', '"d"}')]
    edits += [
        ("{}!", "{}?"),
        ("> AGE", "< AGE"),
        ("18", "21"),
        ("Regards", "Bye"),
        ("Why", "How"),
        ("briefly", "fully"),
    ]
    assert [edit for edit in edits if digest(tmp_path, *edit) == original] == []
