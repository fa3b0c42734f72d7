//! Serves the static files of the web console, a single page that displays the JSON endpoints
//! (`docs/reference/diagnostics.md`).
//!
//! The files need no build step and are served without authentication: they hold no data, and the
//! page itself asks for the login. The page keeps the password in memory and sends it with each
//! request, as any client does.
//!
//! Rejected alternative: a session cookie. A session could outlive its user, and browsers would
//! send the cookie on behalf of other sites.

use ringlane_admin::http::{HttpResponse, HttpStatus};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// A file of the console.
pub(super) struct File {
    path: &'static str,
    content_type: &'static str,
    text: &'static str,
}

macro_rules! file {
    ($name:literal, $content_type:expr) => {
        File {
            path: concat!("/console/", $name),
            content_type: $content_type,
            text: include_str!(concat!("console/", $name)),
        }
    };
}

static FILES: &[File] = &[
    File { path: "/", ..file!("index.html", HTML) },
    file!("style.css", "text/css; charset=utf-8"),
    file!("icon.svg", "image/svg+xml"),
    file!("main.js", SCRIPT),
    file!("api.js", SCRIPT),
    file!("dom.js", SCRIPT),
    file!("format.js", SCRIPT),
    file!("plot.js", SCRIPT),
    file!("overview.js", SCRIPT),
    file!("latency.js", SCRIPT),
    file!("rates.js", SCRIPT),
    file!("memory.js", SCRIPT),
    file!("lists.js", SCRIPT),
    file!("cluster.js", SCRIPT),
    file!("keys.js", SCRIPT),
];

impl File {
    /// The file at `path`, if there is one.
    pub(super) fn at(path: &[u8]) -> Option<&'static Self> {
        FILES.iter().find(|file| file.path.as_bytes() == path)
    }

    /// Returns the HTTP response that serves this file.
    pub(super) fn response(&self) -> HttpResponse {
        let (content_type, body) = (self.content_type, self.text.into());
        HttpResponse { status: HttpStatus::Ok, content_type, body }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_console_is_small_makes_no_markup_of_text_and_names_no_other_site() {
        assert!(FILES.iter().map(|file| file.text.len()).sum::<usize>() < 200_000);
        for File { path, text, .. } in FILES {
            let text = text.replace("http://www.w3.org/2000/svg", "");
            for word in ["innerHTML", "outerHTML", "insertAdjacentHTML", "eval(", "://"] {
                assert!(!text.contains(word), "{word} in {path}");
            }
        }
    }
}
