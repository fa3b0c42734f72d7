//! Serves the pages that clients request on the HTTP port.
//!
//! The connection's core has checked the path, the host and the password, under that port's limits
//! on logins. Permissions and content are those of the admin port.

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::rc::Rc;

use super::Admin;
use super::login::Visitor;
use crate::server::core_message::{CoreMessage, PageRequest};
use crate::server::tasks;
use ringlane_admin::http::{self, HttpRequest, HttpResponse, HttpStatus, Method};

/// Maximum pages in progress; further requests get 503.
const PAGES_MAX: usize = 256;

/// Serves the cores' requests forever.
pub(super) async fn serve(admin: &Rc<Admin>) {
    let in_progress = Rc::new(Cell::new(0));
    loop {
        for (core, page) in admin.mesh.page_requests().await {
            let request = parse(&page);
            // A health check waits for nothing, and must not fail because of scrapes.
            if request.path() == b"/health" {
                admin.send_page(core, &page, &admin.render_page(&page).await);
            } else if in_progress.get() < PAGES_MAX {
                in_progress.update(|count| count + 1);
                let (admin, in_progress) = (admin.clone(), in_progress.clone());
                let task = async move {
                    admin.send_page(core, &page, &admin.render_page(&page).await);
                    in_progress.update(|count| count - 1);
                };
                tasks::spawn(task).detach();
            } else {
                let help = "too many pages are in progress: try again";
                admin.send_page(core, &page, &HttpResponse::text(HttpStatus::Unavailable, help));
            }
        }
        // Yield, because this executor also runs gossip.
        tasks::take_turns().await;
    }
}

fn parse(page: &PageRequest) -> HttpRequest<'_> {
    let request = http::parse(&page.head).ok().flatten().expect("the core has parsed it");
    HttpRequest { authorization: None, ..request }
}

impl Admin {
    async fn render_page(&self, page: &PageRequest) -> HttpResponse {
        // The address matters only for passwords and commands, which never arrive this way.
        let (address, user) = (Ipv4Addr::UNSPECIFIED.into(), page.user.as_deref());
        let visitor = Visitor { address, is_local: false, names: &[], user };
        self.reply_to_known_host(&parse(page), b"", &visitor).await
    }

    fn send_page(&self, core: usize, page: &PageRequest, response: &HttpResponse) {
        let request = parse(page);
        let bytes = response.bytes(request.method == Method::Head, request.keep_alive);
        self.mesh.send(core, CoreMessage::PageReply(page.to, bytes));
    }
}
