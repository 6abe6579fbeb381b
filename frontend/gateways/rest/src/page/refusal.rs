//! The page that a browser gets in place of a problem document, when it has asked for a page.

use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use super::{Html, html, prose};
use crate::headers::accepts;
use crate::problem::{Kind, Problem};

/// The most bytes that are read of a problem document, which quotes little of its request.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// The client that has asked for a page, or for other help.
pub(crate) struct Reader {
    wants_html: bool,
    /// Whether the request is an open page's update of itself.
    is_script: bool,
}

impl Reader {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self {
            wants_html: accepts(headers, "text/html"),
            is_script: headers.contains_key("x-requested-with"),
        }
    }

    /// Puts a refusal into the form that suits this reader. Other responses pass unchanged.
    pub(crate) async fn adapt(&self, response: Response) -> Response {
        let (mut head, body) = response.into_parts();
        // The challenge makes a browser ask for the password. For an update, it would ask every two seconds.
        if head.status == Kind::Unauthorized.facts().status && !self.is_script {
            let basic = HeaderValue::from_static("Basic realm=\"tercet\", charset=\"UTF-8\"");
            head.headers.append(header::WWW_AUTHENTICATE, basic);
        }
        let is_problem =
            head.headers.get(header::CONTENT_TYPE).is_some_and(|it| it == "application/problem+json");
        if !(self.wants_html && is_problem) {
            return Response::from_parts(head, body);
        }
        let document = axum::body::to_bytes(body, DOCUMENT_BYTES_MAX).await.unwrap_or_default();
        head.headers.remove(header::CONTENT_LENGTH);
        let Some(problem) = Problem::of_document(&document) else {
            return Response::from_parts(head, document.into());
        };
        let (page, body) = render(&problem).into_parts();
        head.headers.extend(page.headers);
        Response::from_parts(head, body)
    }
}

fn render(problem: &Problem) -> Response {
    let (title, detail) = match problem.kind {
        Kind::Unauthorized => (
            "Log in",
            "This page needs a user's name and password. Reload it to log in. If you have only a password, the name \
             is `default`.",
        ),
        kind => (kind.facts().title, problem.detail.as_str()),
    };
    banner(title, detail, problem.kind.facts().status.is_server_error()).into_page(title)
}

/// Returns the headers and the text of the page for a process that serves nobody. `explanation` says why, and what to do.
pub fn outage_page(explanation: &str) -> ([(HeaderName, &'static str); 3], String) {
    const TITLE: &str = "Tercet is not serving";
    banner(TITLE, explanation, true).into_document("Not serving")
}

/// Renders a refusal. If it `may_pass`, the page's script keeps asking for the page that was wanted.
fn banner(title: &str, detail: &str, may_pass: bool) -> Html {
    let mut out = Html::default();
    html!(out, "<div class='card banner bad'><h1>{}</h1><p id='refusal'>", title);
    prose(&mut out, detail);
    html!(out, "</p>");
    if may_pass {
        html!(out, "<small id='retrying' hidden>This page keeps trying.</small>");
    }
    html!(out, "</div>");
    out
}
