//! Registry authentication with Docker or Podman credentials, exchanged for a token if the registry requires
//! one. Credentials are read at the first challenge, and never printed.

use super::super::reference::Reference;
use super::exchange::{RegistryRequestError, execute_with_redirects};
use super::retry::RetryCounter;
use super::{read_body, read_error_message, sanitize_for_terminal};
use docker_credential::{CredentialRetrievalError as NoCredential, DockerCredential};
use orbweave_failure::Failure;
use orbweave_platform::MetadataExt;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use reqwest::{Client, RequestBuilder, Response, Url};
use serde::Deserialize;
use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Maximum size of a token response.
const TOKEN_RESPONSE_BYTES_MAX: usize = 256 << 10;
/// Timeout for a credential helper, which may prompt the user for a passphrase.
const CREDENTIAL_HELPER_TIMEOUT: Duration = Duration::from_secs(120);
/// The OAuth 2 client ID sent when refreshing a token.
const OAUTH_CLIENT_ID: &str = "orbweave";

/// The authentication state for pulling or pushing one image.
pub struct RegistryAuth {
    registry: String,
    /// The key under which Docker's configuration stores the credentials for this registry.
    credentials_key: String,
    repository: String,
    token_scope: String,
    /// The outcome of the credential lookup, for error messages.
    credential_lookup_outcome: CredentialLookup,
}

/// The outcome of looking up credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
enum CredentialLookup {
    NotAttempted,
    Succeeded,
    NotFound,
    /// Credentials are configured, but could not be read.
    Failed(String),
}

/// An authentication challenge from a registry.
#[derive(Debug, PartialEq, Eq)]
enum AuthChallenge {
    Basic,
    Bearer { realm: String, service: Option<String> },
}

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

impl RegistryAuth {
    pub fn new(reference: &Reference, may_push: bool) -> Self {
        let actions = if may_push { "pull,push" } else { "pull" };
        Self {
            registry: reference.registry.clone(),
            credentials_key: reference.credentials_key().to_owned(),
            repository: reference.repository.clone(),
            token_scope: format!("repository:{}:{actions}", reference.repository),
            credential_lookup_outcome: CredentialLookup::NotAttempted,
        }
    }

    /// Returns the `Authorization` header value for the authentication challenge in `headers`. Returns `None`
    /// if there is no challenge, or if no suitable credentials are available.
    pub async fn authorize(
        &mut self,
        http: &Client,
        headers: &HeaderMap,
    ) -> Result<Option<HeaderValue>, Failure> {
        let Some(challenge) = parse_challenge(headers) else { return Ok(None) };
        let credential = self.find_credential().await;
        let basic = match &credential {
            Some(DockerCredential::UsernamePassword(name, password)) => {
                Some(basic_auth_header(name, password))
            }
            _ => None,
        };
        let header = match challenge {
            AuthChallenge::Basic => basic,
            AuthChallenge::Bearer { realm, service } => {
                let token = self.fetch_token(http, &realm, service.as_deref(), credential, basic).await?;
                Some(format!("Bearer {token}"))
            }
        };
        Ok(header.and_then(|header| sensitive_header(&header)))
    }

    async fn fetch_token(
        &self,
        http: &Client,
        realm: &str,
        service: Option<&str>,
        credential: Option<DockerCredential>,
        basic: Option<String>,
    ) -> Result<String, Failure> {
        let failed = |why: &str| {
            Failure::new(format!(
                "cannot get a token from {} for {}: {why}",
                sanitize_for_terminal(realm),
                self.registry
            ))
            .fix(self.login_failure_hint(&self.registry))
        };
        let mut url = Url::parse(realm).map_err(|e| failed(&e.to_string()))?;
        let service = service.map(|service| ("service", service));
        let params = service.into_iter().chain([("scope", self.token_scope.as_str())]);
        let request = if let Some(DockerCredential::IdentityToken(identity)) = &credential {
            // OAuth 2: exchange the long-lived refresh token for a short-lived access token.
            let renewal = [
                ("grant_type", "refresh_token"),
                ("client_id", OAUTH_CLIENT_ID),
                ("refresh_token", identity),
            ];
            let mut form = url.clone();
            form.query_pairs_mut().clear().extend_pairs(params.chain(renewal));
            let form = form.query().unwrap_or_default().to_owned();
            http.post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)
        } else {
            url.query_pairs_mut().extend_pairs(params);
            let request = http.get(url);
            match basic.and_then(|basic| sensitive_header(&basic)) {
                Some(basic) => request.header(reqwest::header::AUTHORIZATION, basic),
                None => request,
            }
        };
        let response = send_token_request(http, &request).await.map_err(|e| failed(&e.to_string()))?;
        if !response.status().is_success() {
            return Err(failed(&read_error_message(response).await));
        }
        let body = read_body(response, TOKEN_RESPONSE_BYTES_MAX).await.map_err(|e| failed(&e.to_string()))?;
        // The body may contain a token, so it must not appear even in an error.
        let token: Option<TokenResponse> = body.and_then(|body| serde_json::from_slice(&body).ok());
        token
            .and_then(|token| token.token.or(token.access_token))
            .ok_or_else(|| failed("the response contains no token"))
    }

    /// Looks up the Docker or Podman credentials for this registry.
    async fn find_credential(&mut self) -> Option<DockerCredential> {
        let (key, image) = (self.credentials_key.clone(), format!("{}/{}", self.registry, self.repository));
        let lookup_task = tokio::task::spawn_blocking(move || {
            let auth_file = std::env::var_os("REGISTRY_AUTH_FILE").map(PathBuf::from);
            podman_credential(auth_file, &image)
                .map_or_else(|| docker_credential::get_credential(&key), Ok)
                .or_else(|error| {
                    podman_auth_files()
                        .into_iter()
                        .find_map(|file| podman_credential(file, &image))
                        .ok_or(error)
                })
        });
        let found = match tokio::time::timeout(CREDENTIAL_HELPER_TIMEOUT, lookup_task).await {
            Ok(Ok(found)) => found,
            _ => Err(NoCredential::HelperCommunicationError),
        };
        self.credential_lookup_outcome = match &found {
            Ok(_) => CredentialLookup::Succeeded,
            Err(error) => classify_lookup_error(error),
        };
        found.ok()
    }

    /// Returns the suggested fix for an authentication failure.
    pub fn login_failure_hint(&self, registry: &str) -> String {
        match &self.credential_lookup_outcome {
            CredentialLookup::Succeeded => format!(
                "the Docker or Podman credentials were not sufficient: run `docker login {registry}` as a \
                 user with access"
            ),
            CredentialLookup::Failed(why) => {
                format!("{why}: repair the Docker configuration, or run `docker login {registry}` again")
            }
            CredentialLookup::NotAttempted | CredentialLookup::NotFound => {
                format!("run `docker login {registry}`, or correct the name of the image")
            }
        }
    }
}

/// Sends a request to a token service, retrying while the service is busy.
async fn send_token_request(
    http: &Client,
    request: &RequestBuilder,
) -> Result<Response, RegistryRequestError> {
    let mut retries = RetryCounter::default();
    loop {
        // The body is text, so cloning fails only if the request is invalid.
        let request = request.try_clone().unwrap_or_else(|| http.get("")).build()?;
        let response = execute_with_redirects(http, request, &AtomicU64::new(0)).await?;
        match retries.retry_delay_after_response(response.status(), response.headers()) {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return Ok(response),
        }
    }
}

/// Returns the files that `podman login` and `skopeo login` write, in order of precedence.
fn podman_auth_files() -> [Option<PathBuf>; 2] {
    let directory = |name| std::env::var_os(name).map(PathBuf::from);
    let user_file =
        || Some(format!("/run/containers/{}/auth.json", std::env::home_dir()?.metadata().ok()?.uid()).into());
    let config = directory("XDG_CONFIG_HOME").or_else(|| Some(std::env::home_dir()?.join(".config")));
    let file = |directory: PathBuf| directory.join("containers/auth.json");
    [directory("XDG_RUNTIME_DIR").map(file).or_else(user_file), config.map(file)]
}

/// Reads the credentials for `image` from a Podman auth file. An entry applies to a registry or to a path
/// within one, and the longest matching prefix wins.
fn podman_credential(file: Option<PathBuf>, image: &str) -> Option<DockerCredential> {
    let config: serde_json::Value = serde_json::from_reader(BufReader::new(File::open(file?).ok()?)).ok()?;
    let registry = image.split('/').next()?;
    let mut paths = std::iter::successors(Some(image), |path| Some(path.rsplit_once('/')?.0));
    let login = paths.find_map(|path| config["auths"].get(path));
    // The library would accept an entry for any path in the registry, so pass it only the matching one.
    let auths: serde_json::Map<_, _> =
        login.map(|login| (registry.to_owned(), login.clone())).into_iter().collect();
    let config = serde_json::json!({ "auths": auths, "credHelpers": config["credHelpers"] });
    docker_credential::get_credential_from_reader(config.to_string().as_bytes(), registry).ok()
}

/// Classifies a failed credential lookup. A helper's output may contain credentials, so it is never shown.
fn classify_lookup_error(error: &NoCredential) -> CredentialLookup {
    match error {
        NoCredential::HelperCommunicationError => CredentialLookup::Failed(
            "the credential helper in Docker's configuration did not respond".to_owned(),
        ),
        NoCredential::MalformedHelperResponse
        | NoCredential::CredentialDecodingError
        | NoCredential::CredentialMismatchError => {
            CredentialLookup::Failed("the credentials in Docker's configuration cannot be read".to_owned())
        }
        NoCredential::ConfigReadError if has_docker_config() => {
            CredentialLookup::Failed("Docker's configuration (config.json) cannot be read".to_owned())
        }
        _ => CredentialLookup::NotFound,
    }
}

fn has_docker_config() -> bool {
    let home = || std::env::home_dir().map(|home| home.join(".docker"));
    let dir = std::env::var_os("DOCKER_CONFIG").map(Into::into).or_else(home);
    dir.is_some_and(|dir: std::path::PathBuf| dir.join("config.json").exists())
}

fn basic_auth_header(name: &str, password: &str) -> String {
    format!("Basic {}", data_encoding::BASE64.encode(format!("{name}:{password}").as_bytes()))
}

/// Creates a header value that is marked as sensitive, so that it is not logged.
fn sensitive_header(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Parses the authentication challenge in response headers, preferring `Bearer` over `Basic`.
fn parse_challenge(headers: &HeaderMap) -> Option<AuthChallenge> {
    let values = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let mut basic = None;
    for text in values {
        let (scheme, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        if scheme.eq_ignore_ascii_case("basic") {
            basic = Some(AuthChallenge::Basic);
        }
        if scheme.eq_ignore_ascii_case("bearer")
            && let Some(realm) = challenge_parameter(rest, "realm")
        {
            return Some(AuthChallenge::Bearer { realm, service: challenge_parameter(rest, "service") });
        }
    }
    basic
}

/// Returns the value of `name` in a comma-separated list of `name="value"` pairs.
fn challenge_parameter(mut list: &str, name: &str) -> Option<String> {
    loop {
        let (key, rest) = list.split_once('=')?;
        let (value, rest) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => rest.split_once(',').unwrap_or((rest, "")),
        };
        if key.trim_matches([' ', ',']).eq_ignore_ascii_case(name) {
            return Some(value.to_owned());
        }
        list = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_lines(lines: &[&'static str]) -> Option<AuthChallenge> {
        let lines = lines.iter().map(|line| (WWW_AUTHENTICATE, HeaderValue::from_static(line)));
        parse_challenge(&lines.collect())
    }

    #[test]
    fn authentication_challenges_are_parsed() {
        let hub =
            r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io",scope="a:b,c:pull""#;
        let service = Some("registry.docker.io".to_owned());
        let bearer = AuthChallenge::Bearer { realm: "https://auth.docker.io/token".into(), service };
        assert_eq!(parse_lines(&[r#"Basic realm="x""#, hub]), Some(bearer));
        assert_eq!(parse_lines(&[r#"Basic realm="x""#]), Some(AuthChallenge::Basic));
        let plain = AuthChallenge::Bearer { realm: "http://a/b".into(), service: None };
        assert_eq!(parse_lines(&[r#"bearer scope="a=b,c", realm=http://a/b, error="x""#]), Some(plain));
        for invalid in ["", "Bearer", "Bearer realm", "Bearer realm=\"open", "Digest realm=\"x\""] {
            assert_eq!(parse_lines(&[invalid]), None, "{invalid}");
        }
    }

    #[test]
    fn credential_helper_output_is_not_shown() {
        let failure = NoCredential::HelperFailure {
            helper: "docker-credential-x".into(),
            stdout: "hunter2".into(),
            stderr: "hunter2".into(),
        };
        assert_eq!(classify_lookup_error(&failure), CredentialLookup::NotFound);
    }
}
