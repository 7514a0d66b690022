"""The upgrade steps in CHANGELOG.md (Breaking) that the last release's manual and examples need with current clients.

Only a step that the changelog gives belongs here. Any other failure of this suite is a regression.
"""

from pathlib import Path

# "Without a terminal, `topic delete`, ... delete events only with `--yes`": remove `--protect-data`.
REMOVED_OPTIONS = {"--protect-data"}

# File, old text, new text.
REPLACEMENTS = [
    # "Without a terminal, `topic delete`, ... delete events only with `--yes`": add it to such scripts.
    ("docs/guides/compaction.md", "arqon topic compact devices", "arqon topic compact devices --yes"),
    # "A worker runs the jobs of a replay, load test or evaluation only if it declares `replay_safe`."
    ("docs/guides/evaluation-sets.md", "app = App()", "app = App(replay_safe=True)"),
    ("docs/guides/python-replays.md", 'replays="only")', 'replays="only", replay_safe=True)'),
    ("examples/embeddings/embeddings.ipynb", "replays=replays)", "replays=replays, replay_safe=True)"),
    ("examples/embeddings/intents.py", 'else "only")', 'else "only", replay_safe=True)'),
    # "The lines that say why a replay or release failed now start with a name for `--accept`."
    ("README.md", "- 3 of 20 jobs have different results", "- approve:result: 3 of 20 jobs have a different result"),
    ("docs/guides/apps.md", "- 3 of 20 jobs would have", "- decide:call.mail.approved: 3 of 20 jobs would have"),
    # "A worker logs a job's final failure as an error with a traceback."
    ("sdk/python/tests/test_docs.py", r"its handler raised .*\n", r"its handler raised .*\n(  .*\n)*"),
]


def apply_upgrade_steps(tree: Path) -> None:
    for file, old, new in REPLACEMENTS:
        text = (tree / file).read_text()
        assert text.count(old) == 1, f"{file} must contain {old!r} exactly once"
        (tree / file).write_text(text.replace(old, new))
