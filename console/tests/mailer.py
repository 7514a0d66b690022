"""An app whose task records steps, and then fails."""

from arqonbus import App, current_job

app = App("mailer", version="1")


@app.step
def send(text: str) -> str:
    return f"sent {text}"


@app.task(retries=0)
def notify(text: str) -> None:
    send(text)
    current_job().checkpoint({"sent": 1})
    raise ValueError("no receipt")
