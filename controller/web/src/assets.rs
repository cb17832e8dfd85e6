//! The static files of the web UI, embedded in the program.

macro_rules! embedded {
    ($($name:literal),+ $(,)?) => { &[$(($name, include_str!(concat!("../page/", $name)))),+] };
}

const FILES: &[(&str, &str)] = embedded![
    "actions.js",
    "api.js",
    "backups.js",
    "chart.js",
    "cluster.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "index.html",
    "journal.js",
    "main.js",
    "style.css",
    "volumes.js",
];

/// Media type and content of the file at `path`, like `/main.js`.
pub fn file(path: &str) -> Option<(&'static str, &'static str)> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (name, content) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let media_type = match name.rsplit_once('.')?.1 {
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    Some((media_type, content))
}
