//! Registry authentication with Docker or Podman credentials, exchanged for a token if the registry requires
//! one. Credentials are read at the first challenge, and never printed.

use super::super::reference::Reference;
use super::exchange::{ExchangeError, execute};
use super::retry::Retries;
use super::{printable, read_whole, reason};
use docker_credential::{CredentialRetrievalError as NoCredential, DockerCredential};
use orbweave_failure::Failure;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use reqwest::{Client, RequestBuilder, Response, Url};
use serde::Deserialize;
use std::fs::File;
use std::io::BufReader;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// An answer with a token.
const TOKEN_BYTES_MAX: usize = 256 << 10;
/// A helper may ask a person for a passphrase.
const HELPER_TIME_MAX: Duration = Duration::from_secs(120);
/// How we call ourselves where a token is renewed.
const CLIENT_ID: &str = "orbweave";

/// The right to read an image, or to push it.
pub struct Access {
    registry: String,
    /// Its name in Docker's configuration.
    key: String,
    repository: String,
    scope: String,
    /// What became of looking for credentials, for an error.
    found: Found,
}

/// What became of looking for credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Found {
    NotAsked,
    Some,
    Nothing,
    /// There should have been some.
    Failed(String),
}

/// What a registry wants to see.
#[derive(Debug, PartialEq, Eq)]
enum Challenge {
    Basic,
    Bearer { realm: String, service: Option<String> },
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

impl Access {
    pub fn to(reference: &Reference, may_push: bool) -> Self {
        let actions = if may_push { "pull,push" } else { "pull" };
        Self {
            registry: reference.registry.clone(),
            key: reference.credentials_key().to_owned(),
            repository: reference.repository.clone(),
            scope: format!("repository:{}:{actions}", reference.repository),
            found: Found::NotAsked,
        }
    }

    /// What to show the registry after it asked; nothing where there is nothing to show.
    pub async fn grant(&mut self, http: &Client, asked: &HeaderMap) -> Result<Option<HeaderValue>, Failure> {
        let Some(challenge) = challenge(asked) else { return Ok(None) };
        let credential = self.credential().await;
        let basic = match &credential {
            Some(DockerCredential::UsernamePassword(name, password)) => Some(basic(name, password)),
            _ => None,
        };
        let header = match challenge {
            Challenge::Basic => basic,
            Challenge::Bearer { realm, service } => {
                let token = self.token(http, &realm, service.as_deref(), credential, basic).await?;
                Some(format!("Bearer {token}"))
            }
        };
        Ok(header.and_then(|header| secret(&header)))
    }

    async fn token(
        &self,
        http: &Client,
        realm: &str,
        service: Option<&str>,
        credential: Option<DockerCredential>,
        basic: Option<String>,
    ) -> Result<String, Failure> {
        let failed = |why: &str| {
            Failure::new(format!("{} gives no token for {}: {why}", printable(realm), self.registry))
                .fix(self.how_to_log_in(&self.registry))
        };
        let mut url = Url::parse(realm).map_err(|e| failed(&e.to_string()))?;
        let service = service.map(|service| ("service", service));
        let wanted = service.into_iter().chain([("scope", self.scope.as_str())]);
        let request = if let Some(DockerCredential::IdentityToken(identity)) = &credential {
            // By OAuth 2: the long-lived token for a short-lived one.
            let renewal =
                [("grant_type", "refresh_token"), ("client_id", CLIENT_ID), ("refresh_token", identity)];
            let mut form = url.clone();
            form.query_pairs_mut().clear().extend_pairs(wanted.chain(renewal));
            let form = form.query().unwrap_or_default().to_owned();
            http.post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)
        } else {
            url.query_pairs_mut().extend_pairs(wanted);
            let request = http.get(url);
            match basic.and_then(|basic| secret(&basic)) {
                Some(basic) => request.header(reqwest::header::AUTHORIZATION, basic),
                None => request,
            }
        };
        let answer = send(http, &request).await.map_err(|e| failed(&e.to_string()))?;
        if !answer.status().is_success() {
            return Err(failed(&reason(answer).await));
        }
        let body = read_whole(answer, TOKEN_BYTES_MAX).await.map_err(|e| failed(&e.to_string()))?;
        // Not even an error may show the body.
        let token: Option<Token> = body.and_then(|body| serde_json::from_slice(&body).ok());
        token
            .and_then(|token| token.token.or(token.access_token))
            .ok_or_else(|| failed("its answer holds none"))
    }

    /// The login that Docker or Podman has for this registry.
    async fn credential(&mut self) -> Option<DockerCredential> {
        let (key, image) = (self.key.clone(), format!("{}/{}", self.registry, self.repository));
        let looked = tokio::task::spawn_blocking(move || {
            let named = std::env::var_os("REGISTRY_AUTH_FILE").map(PathBuf::from);
            podman_credential(named, &image)
                .map_or_else(|| docker_credential::get_credential(&key), Ok)
                .or_else(|error| {
                    podman_files().into_iter().find_map(|file| podman_credential(file, &image)).ok_or(error)
                })
        });
        let found = match tokio::time::timeout(HELPER_TIME_MAX, looked).await {
            Ok(Ok(found)) => found,
            _ => Err(NoCredential::HelperCommunicationError),
        };
        self.found = match &found {
            Ok(_) => Found::Some,
            Err(error) => found_none(error),
        };
        found.ok()
    }

    /// What to do where the registry does not let this user in.
    pub fn how_to_log_in(&self, registry: &str) -> String {
        match &self.found {
            Found::Some => format!(
                "the credentials of Docker or Podman were not enough: `docker login {registry}` as somebody who may"
            ),
            Found::Failed(why) => format!("{why}: mend that, or `docker login {registry}` again"),
            Found::NotAsked | Found::Nothing => {
                format!("`docker login {registry}`, or correct the name of the image")
            }
        }
    }
}

/// Sends a request to a token service, and retries while that is busy.
async fn send(http: &Client, request: &RequestBuilder) -> Result<Response, ExchangeError> {
    let mut retries = Retries::default();
    loop {
        // Its body is text, so it can be cloned, unless it is invalid.
        let request = request.try_clone().unwrap_or_else(|| http.get("")).build()?;
        let response = execute(http, request, &AtomicU64::new(0)).await?;
        match retries.after_response(response.status(), response.headers()) {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return Ok(response),
        }
    }
}

/// Where `podman login` and `skopeo login` write, in their order of precedence.
fn podman_files() -> [Option<PathBuf>; 2] {
    let directory = |name| std::env::var_os(name).map(PathBuf::from);
    let of_user =
        || Some(format!("/run/containers/{}/auth.json", std::env::home_dir()?.metadata().ok()?.uid()).into());
    let config = directory("XDG_CONFIG_HOME").or_else(|| Some(std::env::home_dir()?.join(".config")));
    let file = |directory: PathBuf| directory.join("containers/auth.json");
    [directory("XDG_RUNTIME_DIR").map(file).or_else(of_user), config.map(file)]
}

/// Podman's logins are for a registry or for a path in one. The longest that leads to the image counts.
fn podman_credential(file: Option<PathBuf>, image: &str) -> Option<DockerCredential> {
    let config: serde_json::Value = serde_json::from_reader(BufReader::new(File::open(file?).ok()?)).ok()?;
    let registry = image.split('/').next()?;
    let mut paths = std::iter::successors(Some(image), |path| Some(path.rsplit_once('/')?.0));
    let login = paths.find_map(|path| config["auths"].get(path));
    // The library would take a login for any path in the registry, so it sees only this one.
    let auths: serde_json::Map<_, _> =
        login.map(|login| (registry.to_owned(), login.clone())).into_iter().collect();
    let config = serde_json::json!({ "auths": auths, "credHelpers": config["credHelpers"] });
    docker_credential::get_credential_from_reader(config.to_string().as_bytes(), registry).ok()
}

/// Helpers say on their output why they have nothing, and what they have: none of it is shown.
fn found_none(error: &NoCredential) -> Found {
    match error {
        NoCredential::HelperCommunicationError => {
            Found::Failed("the credential helper that Docker's configuration names did not answer".to_owned())
        }
        NoCredential::MalformedHelperResponse
        | NoCredential::CredentialDecodingError
        | NoCredential::CredentialMismatchError => {
            Found::Failed("the credentials of Docker's configuration cannot be read".to_owned())
        }
        NoCredential::ConfigReadError if has_configuration() => {
            Found::Failed("Docker's configuration (config.json) cannot be read".to_owned())
        }
        _ => Found::Nothing,
    }
}

fn has_configuration() -> bool {
    let home = || std::env::home_dir().map(|home| home.join(".docker"));
    let folder = std::env::var_os("DOCKER_CONFIG").map(Into::into).or_else(home);
    folder.is_some_and(|folder: std::path::PathBuf| folder.join("config.json").exists())
}

fn basic(name: &str, password: &str) -> String {
    format!("Basic {}", data_encoding::BASE64.encode(format!("{name}:{password}").as_bytes()))
}

/// A header that no log shows.
fn secret(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// What the headers of an answer ask for; a token rather than a password.
fn challenge(headers: &HeaderMap) -> Option<Challenge> {
    let asked = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let mut basic = None;
    for text in asked {
        let (scheme, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        if scheme.eq_ignore_ascii_case("basic") {
            basic = Some(Challenge::Basic);
        }
        if scheme.eq_ignore_ascii_case("bearer")
            && let Some(realm) = parameter(rest, "realm")
        {
            return Some(Challenge::Bearer { realm, service: parameter(rest, "service") });
        }
    }
    basic
}

/// The value of `name="value"` in a list of such.
fn parameter(mut list: &str, name: &str) -> Option<String> {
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

    fn asked(lines: &[&'static str]) -> Option<Challenge> {
        let lines = lines.iter().map(|line| (WWW_AUTHENTICATE, HeaderValue::from_static(line)));
        challenge(&lines.collect())
    }

    #[test]
    fn a_registry_is_understood_when_it_asks_who_is_there() {
        let hub =
            r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io",scope="a:b,c:pull""#;
        let service = Some("registry.docker.io".to_owned());
        let bearer = Challenge::Bearer { realm: "https://auth.docker.io/token".into(), service };
        assert_eq!(asked(&[r#"Basic realm="x""#, hub]), Some(bearer));
        assert_eq!(asked(&[r#"Basic realm="x""#]), Some(Challenge::Basic));
        let plain = Challenge::Bearer { realm: "http://a/b".into(), service: None };
        assert_eq!(asked(&[r#"bearer scope="a=b,c", realm=http://a/b, error="x""#]), Some(plain));
        for nonsense in ["", "Bearer", "Bearer realm", "Bearer realm=\"open", "Digest realm=\"x\""] {
            assert_eq!(asked(&[nonsense]), None, "{nonsense}");
        }
    }

    #[test]
    fn what_a_helper_says_is_not_repeated() {
        let failure = NoCredential::HelperFailure {
            helper: "docker-credential-x".into(),
            stdout: "hunter2".into(),
            stderr: "hunter2".into(),
        };
        assert_eq!(found_none(&failure), Found::Nothing);
    }
}
