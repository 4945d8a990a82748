//! Reads the credentials that sign S3 requests.

use crate::connect::WorkloadEgress;
use crate::login::{self, CredentialsRef, LoginCredentials};
use async_trait::async_trait;
use object_store::aws::AwsCredential;
use object_store::{CredentialProvider, Error, Result};
use orbweave_model::Server;
use std::fmt;
use std::sync::Arc;

/// A provider of S3 credentials. It reads the secret for each request, so that rotating keys needs no
/// restart.
pub(super) struct S3CredentialProvider {
    pub credentials_ref: CredentialsRef,
    pub server: Server,
    pub egress: Arc<WorkloadEgress>,
}

impl fmt::Debug for S3CredentialProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({})", self.credentials_ref.1)
    }
}

impl S3CredentialProvider {
    pub async fn read_credentials(&self) -> std::result::Result<AwsCredential, String> {
        let keys = parse_aws_credential(
            &login::read_credentials(&self.credentials_ref, std::slice::from_ref(&self.server), &self.egress)
                .await?,
        );
        // The signer puts these values into headers, so they must be printable.
        let is_printable = |text: &String| text.bytes().all(|byte| byte.is_ascii_graphic());
        if keys.key_id.is_empty() || ![&keys.key_id].into_iter().chain(&keys.token).all(is_printable) {
            return Err(format!(
                "the secret {} contains no access key: write KEY:SECRET",
                self.credentials_ref.1
            ));
        }
        Ok(keys)
    }
}

#[async_trait]
impl CredentialProvider for S3CredentialProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>> {
        self.read_credentials()
            .await
            .map(Arc::new)
            .map_err(|reason| Error::Generic { store: "S3", source: reason.into() })
    }
}

/// Parses AWS credentials from `KEY:SECRET`, or from the output of the AWS tools: environment variables, a
/// profile or JSON.
fn parse_aws_credential(login: &LoginCredentials) -> AwsCredential {
    let field = |name: &str| {
        login.raw_credentials_text.split(['\n', ',', '{', '}']).find_map(|line| {
            let (key, value) = line.split_once(['=', ':'])?;
            let key: String = key.chars().filter(char::is_ascii_alphanumeric).collect();
            key.to_ascii_lowercase()
                .ends_with(name)
                .then(|| value.trim().trim_matches(['"', '\'']).to_owned())
        })
    };
    // Only one form of the password can be tried, so it is decoded only if all its escapes are ones that AWS
    // keys need in a URL.
    let is_escape =
        |rest: &str| ["2F", "2B", "3D"].iter().any(|code| rest.to_ascii_uppercase().starts_with(code));
    let is_encoded = login.password.split('%').skip(1).all(is_escape);
    let mut passwords = login.user_password_candidates().into_iter();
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
    fn keys_are_parsed_from_aws_tool_output() {
        for text in [
            "export AWS_ACCESS_KEY_ID=AKIA\nexport AWS_SECRET_ACCESS_KEY=\"a/b\"\nexport AWS_SESSION_TOKEN=t==\n",
            "[default]\r\naws_access_key_id = AKIA\r\naws_secret_access_key = a/b\r\naws_session_token = t==",
            r#"{"Credentials": {"AccessKeyId": "AKIA", "SecretAccessKey": "a/b", "SessionToken": "t=="}}"#,
        ] {
            let mut login = LoginCredentials::default();
            login.raw_credentials_text = text.to_owned();
            let AwsCredential { key_id, secret_key, token } = parse_aws_credential(&login);
            assert_eq!((&*key_id, &*secret_key, token.as_deref()), ("AKIA", "a/b", Some("t==")), "{text}");
        }
    }
}
