"""A job that counts words."""


def process(text: str) -> str:
    """Returns a task's output for its input. An exception fails the task."""
    return f"{len(text.split())} words"
