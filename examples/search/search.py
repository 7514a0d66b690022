"""Finds the passage of an article that answers a question. VERSION selects the chunker, in place of three commits."""

import os
import re
import textwrap

import numpy as np
from arqonbus import App, Call
from minilm import Vector, encode


def sections(article: str) -> list[str]:
    return article.strip().split("\n\n")


def plain_sections(article: str) -> list[str]:
    """The harmless change: removes the Markdown markup."""
    return sections(re.sub(r"## |\*\*", "", article))


def short_lines(article: str) -> list[str]:
    """The harmful change: short passages separate an answer from the words that say what it is about."""
    return textwrap.wrap(article, 80)


VERSION = os.environ.get("VERSION", "1")
split = {"1": sections, "2": plain_sections, "3": short_lines}[VERSION]
app = App("search", version=VERSION, replay_safe=True)


@app.task
def chunk(question: str, article: str) -> Call[str]:
    passages = split(article)
    return rank.join([embed.call(text) for text in [question, *passages]], passages)


@app.task
def embed(text: str) -> Vector:
    return encode(text)


@app.task
def rank(vectors: list[Vector], passages: list[str]) -> str:
    question, *candidates = vectors
    return passages[np.argmax(np.stack(candidates) @ question)]
