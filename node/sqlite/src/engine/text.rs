//! What the text of a statement reveals before SQLite parses it. A wrong guess costs time, but is safe.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Starts a transaction that probably writes.
    Begin,
    Savepoint,
    BeginDeferred,
    Commit,
    Rollback,
    /// Changes rows, and so sets `changes()`.
    Modify,
    Delete,
    Drop,
    /// Changes the schema.
    Define,
    Other,
}

impl Kind {
    pub fn of(sql: &str) -> Self {
        let mut words = words(sql).map(str::to_ascii_lowercase);
        match words.next().as_deref() {
            Some("begin") if words.next().as_deref() == Some("deferred") => Self::BeginDeferred,
            Some("begin") => Self::Begin,
            Some("savepoint") => Self::Savepoint,
            Some("commit" | "end") => Self::Commit,
            Some("rollback") if !words.take(3).any(|word| word == "to") => Self::Rollback,
            Some("insert" | "update" | "replace") => Self::Modify,
            Some("delete") => Self::Delete,
            Some("drop") => Self::Drop,
            Some("create" | "alter") => Self::Define,
            _ => Self::Other,
        }
    }

    pub fn writes(self) -> bool {
        matches!(self, Self::Modify | Self::Delete | Self::Drop | Self::Define)
    }
}

/// Returns whether a statement that writes also sets `changes()`.
pub fn counts_changes(sql: &str) -> bool {
    matches!(Kind::of(sql), Kind::Modify | Kind::Delete)
        || words(sql).next().is_some_and(|word| word.eq_ignore_ascii_case("with"))
}

fn words(mut sql: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let rest = skip_blank(sql).trim_start_matches(['=', '(', '\'', '"', ' ']);
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        sql = &rest[end..];
        (end > 0).then(|| &rest[..end])
    })
}

pub(super) fn skip_blank(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_start_matches(|c: char| c.is_whitespace() || c == ';' || c == '\u{feff}');
        let (rest, end) = match (sql.strip_prefix("--"), sql.strip_prefix("/*")) {
            (Some(rest), _) => (rest, "\n"),
            (_, Some(rest)) => (rest, "*/"),
            _ => return sql,
        };
        sql = rest.split_once(end).map_or("", |(_, rest)| rest);
    }
}
