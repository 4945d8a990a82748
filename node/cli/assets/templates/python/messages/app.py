"""A handler of messages."""


def handle(topic: str, body: bytes) -> str:
    """Handles a message, and returns a line for the log. After an exception, it is delivered again."""
    return f"Received on {topic}: {body.decode(errors='replace')}"
