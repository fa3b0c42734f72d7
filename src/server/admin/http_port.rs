//! Serves the pages that clients request on the HTTP port.
//!
//! The connection's core has checked the path, the host and the password, under that port's limits
//! on logins. Permissions and content are those of the admin port.

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::rc::Rc;

use super::login::Visitor;
use super::{Admin, Page};
use crate::server::control::tasks;
use crate::server::core_message::{CoreMessage, PageRequest};
use ringlane_admin::http::{self, HttpRequest, HttpResponse, HttpStatus, Method};

/// Maximum pages in progress; further requests get 503.
const PAGES_MAX: usize = 256;

/// Serves the cores' requests forever.
pub(super) async fn serve(admin: &Rc<Admin>) {
    let in_progress = Rc::new(Cell::new(0));
    loop {
        for (core, page) in admin.mesh.page_requests().await {
            let (admin, in_progress) = (admin.clone(), in_progress.clone());
            let task = async move {
                let bytes = admin.render_page(&page, &in_progress).await;
                admin.mesh.send(core, CoreMessage::PageReply(page.to, bytes));
            };
            tasks::spawn(task).detach();
        }
        // Yield, because this executor also runs gossip.
        tasks::take_turns().await;
    }
}

impl Admin {
    /// Returns the encoded response. Beyond [`PAGES_MAX`], it does so without waiting.
    async fn render_page(&self, page: &PageRequest, in_progress: &Cell<usize>) -> Vec<u8> {
        let request = http::parse(&page.head).ok().flatten().expect("the core has parsed it");
        let request = HttpRequest { authorization: None, ..request };
        // The address matters only for passwords and commands, which never arrive this way.
        let (address, user) = (Ipv4Addr::UNSPECIFIED.into(), page.user.as_deref());
        let visitor = Visitor { address, is_local: false, names: &[], user };
        // A health check waits for nothing, and must not fail because of scrapes.
        let is_health_check = matches!(Page::at(request.path()), Some(Page::Health(_)));
        let response = if in_progress.get() < PAGES_MAX || is_health_check {
            in_progress.update(|count| count + 1);
            let response = self.reply_to_known_host(&request, b"", &visitor).await;
            in_progress.update(|count| count - 1);
            response
        } else {
            HttpResponse::text(HttpStatus::Unavailable, "too many pages are in progress: try again")
        };
        response.bytes(request.method == Method::Head, request.keep_alive)
    }
}
