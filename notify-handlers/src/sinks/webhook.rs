//! An HTTP POST of JSON. Certificates are always checked. Redirections are not followed: they would carry the event,
//! and the token, to an address that is not configured.

use std::time::Duration;

use anyhow::{anyhow, bail};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use super::{Delivered, pem, secret};
use crate::config::{Format, UrlSource, Webhook, is_url};
use crate::event::Event;

pub fn deliver(webhook: &Webhook, event: &Event, limit: Duration) -> Delivered {
    let url = match &webhook.url {
        UrlSource::Plain(url) => url.clone(),
        UrlSource::File(path) => secret(path)?,
    };
    if !is_url(&url) {
        bail!("url-file does not contain an http:// or https:// URL.");
    }
    if webhook.token_file.is_some() && !url.starts_with("https://") {
        bail!("A bearer token requires HTTPS: change the url or remove token-file.");
    }
    let agent = agent(webhook, limit)?;
    let mut request = agent.post(&url).header("Content-Type", "application/json");
    if let Some(path) = &webhook.token_file {
        request = request.header("Authorization", format!("Bearer {}", secret(path)?));
    }
    let host = host(&url);
    match request.send(&payload(webhook.format, event)?) {
        Ok(answer) if answer.status().is_success() => Ok(None),
        Ok(answer) => Err(anyhow!("{host} returned HTTP status {}.", answer.status().as_u16())),
        // The library may quote the address, whose path can be a secret.
        Err(error) => Err(anyhow!("POST to {host} failed: {}.", error.to_string().replace(&url, "<URL>"))),
    }
}

fn agent(webhook: &Webhook, limit: Duration) -> anyhow::Result<ureq::Agent> {
    let roots = match &webhook.ca_file {
        None => RootCerts::PlatformVerifier,
        Some(path) => {
            let text = pem(path)?;
            let certificates: Vec<Certificate<'static>> = parse_pem(text.as_bytes())
                .filter_map(|item| match item {
                    Ok(PemItem::Certificate(certificate)) => Some(certificate),
                    _ => None,
                })
                .collect();
            if certificates.is_empty() {
                bail!("No certificate found in {}.", path.display());
            }
            RootCerts::new_with_certs(&certificates)
        }
    };
    let tls = TlsConfig::builder()
        .root_certs(roots)
        .unversioned_rustls_crypto_provider(palisade_tls::provider())
        .build();
    Ok(ureq::Agent::config_builder()
        .timeout_global(Some(limit))
        .max_redirects(0)
        .max_redirects_will_error(false)
        .http_status_as_error(false)
        .proxy(None)
        .user_agent(concat!("palisade-notify/", env!("CARGO_PKG_VERSION")))
        .tls_config(tls)
        .build()
        .into())
}

fn payload(format: Format, event: &Event) -> anyhow::Result<String> {
    let text = format!("{}\n{}", event.subject, event.mail_body().trim());
    let value = match format {
        Format::Slack => serde_json::json!({ "text": text }),
        Format::Event => {
            let mut value = serde_json::to_value(event)?;
            if let Some(object) = value.as_object_mut() {
                object.insert("text".to_owned(), text.into());
            }
            value
        }
    };
    Ok(value.to_string())
}

/// Scheme, host and port of an address, which are no secret.
fn host(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    format!("{scheme}://{}", host.rsplit('@').next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_host_of_an_address_is_told() {
        assert_eq!(host("https://u:p@h.example:8443/T000/secret?x=y"), "https://h.example:8443");
    }
}
