-- Each migration runs once. To change the schema later, add a file such as 0002-authors.sql.
CREATE TABLE notes (
    title TEXT PRIMARY KEY,
    body TEXT NOT NULL
) STRICT;
