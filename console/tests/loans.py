"""An app whose only outcome is a call to a task that a replay does not run."""

import os

from arqonbus import App, Call

app = App("loans", version=os.environ["VERSION"], replay_safe=True)


@app.task(replay_safe=False)
def mail(to: str, approved: bool) -> None:
    pass


@app.task
def decide(email: str, amount: int) -> Call[None]:
    return mail.call(email, amount <= int(os.environ["LIMIT"]))
