"""Finds the commands in a Markdown page."""

import re

BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
INLINE = re.compile(r"`((?:chunkctl|make|helm|kubectl|systemctl) [^`]+)`")
# Generated from measurements. Its commands say how to repeat them, and are not examples.
RESULTS = re.compile(r"^## Results\n.*?(?=^## )", re.MULTILINE | re.DOTALL)


def commands_of(block: str) -> list[str]:
    lines = block.replace("\\\n", " ").splitlines()
    return [" ".join(words) for line in lines if (words := re.sub(r"(^|\s)#.*", "", line).split())]


def blocks(page: str) -> list[list[str]]:
    """The commands of each shell block."""
    return [commands_of(text) for language, text in BLOCK.findall(page) if language == "sh"]


def all_commands(page: str) -> list[str]:
    """Every line of every block, whatever its language, and then the commands in the prose."""
    page = RESULTS.sub("", page)
    fenced = [command for _, text in BLOCK.findall(page) for command in commands_of(text)]
    return fenced + [" ".join(span.split()) for span in INLINE.findall(BLOCK.sub("", page))]
