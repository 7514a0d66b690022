//! The files of the page. `npm run build` writes them from `ui/`; they are committed, so Cargo needs no Node.

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;

macro_rules! files {
    ($($path:literal => $name:literal, $media_type:literal;)*) => {
        &[$(($path, $media_type, include_bytes!(concat!("../assets/", $name)))),*]
    };
}

const FILES: &[(&str, &str, &[u8])] = files! {
    "/" => "index.html", "text/html; charset=utf-8";
    "/app.js" => "app.js", "text/javascript; charset=utf-8";
    "/app.css" => "app.css", "text/css; charset=utf-8";
    "/icon.svg" => "icon.svg", "image/svg+xml";
    "/sans.woff2" => "sans.woff2", "font/woff2";
    "/mono.woff2" => "mono.woff2", "font/woff2";
    "/licenses.txt" => "licenses.txt", "text/plain; charset=utf-8";
};

pub(crate) fn router() -> Router {
    FILES.iter().fold(Router::new(), |router, &(path, media_type, content)| {
        // The browser revalidates each time, so that an upgrade takes effect with the next load.
        let tag = format!("\"{:x}\"", crc32fast::hash(content));
        let serve = move |request: HeaderMap| async move {
            let headers =
                [(header::CONTENT_TYPE, media_type), (header::CACHE_CONTROL, "no-cache"), (header::ETAG, &tag)];
            match request.get(header::IF_NONE_MATCH) {
                Some(known) if *known == *tag => (StatusCode::NOT_MODIFIED, headers).into_response(),
                _ => (headers, content).into_response(),
            }
        };
        router.route(path, get(serve))
    })
}
