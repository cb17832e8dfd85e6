//! The routes of the web UI. Only the static files and `/api/login` are served without a token.

use crate::actions::Operator;
use crate::assets;
use crate::backups::Backups;
use crate::error::Error;
use crate::history::History;
use crate::journal::Journal;
use crate::login::{Login, Right};
use crate::observer::Observer;
use crate::view::to_json;
use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use axum::{Extension, Router};
use client::Client;
use k8s::Phase;
use monitor::Monitor;
use serde_json::json;
use std::sync::Arc;
use tokio::time::Instant;

/// Forbids resources from other origins, inline scripts and styles, and embedding in a frame.
const CONTENT_SECURITY_POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The web UI of one cluster.
pub struct Site {
    cluster: Client,
    login: Login,
    observer: Observer,
    journal: Journal,
    history: Arc<History>,
    backups: Backups,
}

impl Site {
    /// Creates the web UI of `cluster` and starts a task that samples its volumes once a minute.
    /// All other data is fetched only while a browser requests it.
    #[must_use]
    pub fn start(cluster: Client, monitor: Monitor, login: Login) -> Arc<Self> {
        Arc::new(Self {
            observer: Observer::new(&cluster, monitor),
            history: History::start(&cluster),
            journal: Journal::default(),
            backups: Backups::default(),
            cluster,
            login,
        })
    }

    pub(crate) fn router(self: Arc<Self>) -> Router {
        Router::new()
            .route("/api/session", get(session))
            .route("/api/overview", get(overview))
            .route("/api/inventory", get(inventory))
            .route("/api/space", get(space))
            .route("/api/backups", get(backups))
            .route("/api/group-names", get(group_names))
            .route("/api/journal", get(journal))
            .route("/api/history/{volume_id}/{after_ms}", get(history))
            .route("/api/pods/{namespace}/{claim}", get(pods))
            .route("/api/actions", post(act))
            .route("/api/{*unknown}", any(not_found))
            .method_not_allowed_fallback(not_found)
            // Covers the routes above it, and only those.
            .route_layer(from_fn_with_state(Arc::clone(&self), authorize))
            .route("/api/login", any(login))
            .fallback(asset)
            .layer(map_response(add_security_headers))
            .with_state(self)
    }
}

type SiteState = State<Arc<Site>>;

/// The authenticated and authorized sender of a request.
#[derive(Clone)]
struct Caller {
    user: String,
    token: String,
}

/// A response body that is already serialized.
struct Json(Bytes);

impl IntoResponse for Json {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, "application/json")], self.0).into_response()
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.status(), Json(to_json(&json!({"error": self.to_string()})))).into_response()
    }
}

async fn add_security_headers(mut response: Response) -> Response {
    let unauthorized = response.status() == StatusCode::UNAUTHORIZED;
    let mut set =
        |name, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
    set(header::CACHE_CONTROL, "no-store");
    set(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY);
    set(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    if unauthorized {
        set(header::WWW_AUTHENTICATE, "Bearer");
    }
    response
}

/// Checks the bearer token before the body is read. Every method except GET needs the right to
/// operate.
async fn authorize(
    State(site): SiteState,
    mut request: Request,
    next: Next,
) -> Result<Response, Error> {
    let header = request.headers().get(header::AUTHORIZATION);
    let token = header.and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let token = token.ok_or(Error::Unauthenticated)?.to_owned();
    let right = if request.method() == Method::GET { Right::View } else { Right::Operate };
    let user = site.login.admit(&token, right).await?;
    request.extensions_mut().insert(Caller { user, token });
    Ok(next.run(request).await)
}

async fn not_found(method: Method, uri: Uri) -> Error {
    Error::NotFound(format!("{method} {}", uri.path()))
}

async fn asset(method: Method, uri: Uri) -> Response {
    match assets::file(uri.path()) {
        Some((media_type, content)) => {
            ([(header::CONTENT_TYPE, media_type)], content).into_response()
        }
        None => not_found(method, uri).await.into_response(),
    }
}

async fn login(State(site): SiteState) -> Json {
    Json(to_json(&json!({"kubernetes": site.login.is_kubernetes()})))
}

async fn session(
    State(site): SiteState,
    Extension(Caller { user, token }): Extension<Caller>,
) -> Result<Json, Error> {
    let may_operate = match site.login.admit(&token, Right::Operate).await {
        Ok(_) => true,
        Err(Error::Forbidden { .. }) => false,
        Err(error) => return Err(error),
    };
    let kubernetes = site.login.is_kubernetes();
    Ok(Json(to_json(&json!({"user": user, "may_operate": may_operate, "kubernetes": kubernetes}))))
}

async fn overview(State(site): SiteState) -> Json {
    let requested = Instant::now();
    let observed = site.observer.now().await;
    if let Some(leader) = observed.leader() {
        site.journal.follow(&site.cluster, leader).await;
    }
    let mut overview = observed.overview.clone();
    // The browser adds the time since its request, so its clock is never compared with ours.
    overview["age_ms"] = json!(requested.saturating_duration_since(observed.begun).as_millis());
    overview["revisions"] =
        json!({"inventory": observed.inventory.revision, "journal": site.journal.revision()});
    Json(to_json(&overview))
}

async fn inventory(State(site): SiteState) -> Result<Json, Error> {
    Ok(Json(site.observer.last()?.inventory.json.clone()))
}

async fn space(State(site): SiteState) -> Result<Json, Error> {
    site.observer.space().await.map(Json)
}

async fn backups(State(site): SiteState) -> Result<Json, Error> {
    site.backups.get(site.login.controller()).await.map(Json)
}

async fn group_names(State(site): SiteState) -> Result<Json, Error> {
    crate::backups::group_names(site.login.controller()).await.map(Json)
}

async fn journal(State(site): SiteState) -> Json {
    Json(site.journal.to_json())
}

async fn history(
    State(site): SiteState,
    uri: Uri,
    path: Result<Path<(String, u64)>, PathRejection>,
) -> Result<Json, Error> {
    let Ok(Path((volume_id, after_ms))) = path else {
        return Err(not_found(Method::GET, uri).await);
    };
    let observed = site.observer.last()?;
    Ok(Json(site.history.of(&volume_id, after_ms, observed.attached_node(&volume_id)).await))
}

/// The names of the pods that use a claim.
async fn pods(
    State(site): SiteState,
    uri: Uri,
    path: Result<Path<(String, String)>, PathRejection>,
) -> Result<Json, Error> {
    let (Ok(Path((namespace, claim))), Some(kubernetes)) = (path, site.login.controller()) else {
        return Err(not_found(Method::GET, uri).await);
    };
    let mut pods = kubernetes.pods_in(&namespace).await?;
    pods.retain(|pod| pod.phase != Phase::Ended && pod.claims.contains(&claim));
    Ok(Json(to_json(&Vec::from_iter(pods.iter().map(|pod| &pod.id.name)))))
}

async fn act(
    State(site): SiteState,
    Extension(Caller { user, token }): Extension<Caller>,
    body: Result<Bytes, BytesRejection>,
) -> Result<Json, Error> {
    let invalid = |why: String| Error::Invalid(format!("invalid action: {why}"));
    let body = body.map_err(|error| invalid(error.to_string()))?;
    let action = serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))?;
    let operator =
        Operator { user, cluster: site.cluster.clone(), claims: site.login.claims(&token)? };
    // A task of its own, so that closing the browser tab does not cancel the action halfway.
    let done = tokio::spawn(operator.perform(action)).await;
    let outcome = done.map_err(|error| Error::Unavailable(error.to_string()))??;
    Ok(Json(to_json(&json!({"outcome": outcome}))))
}
