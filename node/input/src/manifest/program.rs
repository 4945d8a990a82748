//! The `args` field of a service.
//!
//! A change of arguments must roll out and roll back with the component, so they are part of the revision.
//! They are stored as a JSON list in an environment variable whose name no manifest can use. Its presence marks
//! the revision as a program, and nodes do not pass it to the guest.

use crate::manifest::field::EnvValue;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error};

/// The name of the variable that holds a program's arguments.
pub const ARGUMENTS_VARIABLE: &str = "orbweave.dev/args";
/// Maximum number of arguments.
const ARGUMENTS_MAX: usize = 64;
/// Maximum size of the encoded arguments.
const ARGUMENTS_BYTES_MAX: usize = 4 * 1024;

/// A program's arguments, without its name.
#[derive(Debug, Clone, PartialEq, Eq, Default, JsonSchema)]
#[schemars(inline, extend("maxItems" = ARGUMENTS_MAX))]
pub struct Arguments(Vec<EnvValue>);

impl Arguments {
    /// Returns whether there are no arguments.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Encodes the arguments as the value of [`ARGUMENTS_VARIABLE`].
    pub fn encode(&self) -> String {
        self.0.iter().map(|argument| argument.0.as_str()).collect::<serde_json::Value>().to_string()
    }
}

impl<'de> Deserialize<'de> for Arguments {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let arguments = Self(Vec::deserialize(d)?);
        let (count, bytes) = (arguments.0.len(), arguments.encode().len());
        if count > ARGUMENTS_MAX || bytes > ARGUMENTS_BYTES_MAX {
            return Err(D::Error::custom(format!(
                "{count} arguments with {bytes} bytes exceed the limit of {ARGUMENTS_MAX} with \
                 {ARGUMENTS_BYTES_MAX} bytes: pass the rest in `env` or `uses.files`"
            )));
        }
        Ok(arguments)
    }
}

/// Removes a program's arguments from a revision's environment, and returns them. Returns `None` if the
/// revision is not a program.
pub fn take_arguments(env: &mut Vec<(String, String)>) -> Result<Option<Vec<String>>, String> {
    let index = env.iter().position(|(name, _)| name == ARGUMENTS_VARIABLE);
    let arguments = index.map(|index| serde_json::from_str(&env.remove(index).1)).transpose();
    arguments.map_err(|error| format!("cannot read the program's arguments ({error}): deploy it again"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::parse_yaml;

    #[test]
    fn arguments_keep_their_text_and_are_bounded() {
        let arguments: Arguments = parse_yaml(r#"[1.10, no, "", "a \"b\"\n"]"#).unwrap();
        let mut env = vec![(ARGUMENTS_VARIABLE.to_owned(), arguments.encode())];
        assert_eq!(take_arguments(&mut env).unwrap().unwrap(), ["1.10", "no", "", "a \"b\"\n"]);
        assert_eq!(take_arguments(&mut env), Ok(None));
        let error = parse_yaml::<Arguments>(&format!("[{}a]", "a, ".repeat(ARGUMENTS_MAX))).unwrap_err();
        assert!(error.to_string().contains("65 arguments"), "{error}");
    }
}
