//! The keys that sign requests to a bucket.

use crate::connect::Exit;
use crate::login::{self, Login, Secret};
use async_trait::async_trait;
use object_store::aws::AwsCredential;
use object_store::{CredentialProvider, Error, Result};
use orbweave_model::Server;
use std::fmt;
use std::sync::Arc;

/// The secret is read for each request, so that new keys need no restart.
pub(super) struct Credentials {
    pub secret: Secret,
    pub server: Server,
    pub exit: Arc<Exit>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({})", self.secret.1)
    }
}

impl Credentials {
    pub async fn read(&self) -> std::result::Result<AwsCredential, String> {
        let keys = keys(&login::read(&self.secret, std::slice::from_ref(&self.server), &self.exit).await?);
        // The signer puts these into headers.
        let is_printable = |text: &String| text.bytes().all(|byte| byte.is_ascii_graphic());
        if keys.key_id.is_empty() || ![&keys.key_id].into_iter().chain(&keys.token).all(is_printable) {
            return Err(format!("the secret {} holds no access key: write KEY:SECRET", self.secret.1));
        }
        Ok(keys)
    }
}

#[async_trait]
impl CredentialProvider for Credentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>> {
        self.read().await.map(Arc::new).map_err(|why| Error::Generic { store: "S3", source: why.into() })
    }
}

/// Reads `KEY:SECRET`, or the output of Amazon's tools: variables, a profile or JSON.
fn keys(login: &Login) -> AwsCredential {
    let field = |name: &str| {
        login.text.split(['\n', ',', '{', '}']).find_map(|line| {
            let (key, value) = line.split_once(['=', ':'])?;
            let key: String = key.chars().filter(char::is_ascii_alphanumeric).collect();
            key.to_ascii_lowercase()
                .ends_with(name)
                .then(|| value.trim().trim_matches(['"', '\'']).to_owned())
        })
    };
    // There is no second attempt here, so only the escapes that Amazon's keys need in a URL are decoded.
    let is_escape =
        |rest: &str| ["2F", "2B", "3D"].iter().any(|code| rest.to_ascii_uppercase().starts_with(code));
    let is_encoded = login.password.split('%').skip(1).all(is_escape);
    let mut passwords = login.passwords().into_iter();
    let (user, password) = if is_encoded { passwords.next() } else { passwords.last() }.unwrap_or_default();
    AwsCredential {
        key_id: field("accesskeyid").or(user).unwrap_or_default(),
        secret_key: field("secretaccesskey").unwrap_or(password),
        token: field("sessiontoken").filter(|token| !token.is_empty()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_amazons_tools_print_them() {
        for text in [
            "export AWS_ACCESS_KEY_ID=AKIA\nexport AWS_SECRET_ACCESS_KEY=\"a/b\"\nexport AWS_SESSION_TOKEN=t==\n",
            "[default]\r\naws_access_key_id = AKIA\r\naws_secret_access_key = a/b\r\naws_session_token = t==",
            r#"{"Credentials": {"AccessKeyId": "AKIA", "SecretAccessKey": "a/b", "SessionToken": "t=="}}"#,
        ] {
            let mut login = Login::default();
            login.text = text.to_owned();
            let AwsCredential { key_id, secret_key, token } = keys(&login);
            assert_eq!((&*key_id, &*secret_key, token.as_deref()), ("AKIA", "a/b", Some("t==")), "{text}");
        }
    }
}
