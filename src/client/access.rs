//! Begins and ends the session of a client. `bearer` renews its token.

use super::api::access_client::AccessClient;
use super::bearer::{Bearer, Source};
use super::credentials::Entry;
use super::{Client, Error, api, request};

/// Longest label of a session, in bytes.
const MAX_LABEL_BYTES: usize = 128;

impl Client {
    /// Logs in, and returns a client that acts as this user. It renews its token in the background until the session
    /// ends. Neither the password nor a token is written to disk.
    ///
    /// If the user must change the password first, calls other than [`Client::change_password`] and [`Client::logout`]
    /// fail with [`Denied`](super::ErrorKind::Denied).
    pub async fn login(self, user: &str, password: &str) -> Result<Self, Error> {
        let entry = Entry::of(self.begin_session(user, password).await?);
        let client = self.with_token(&entry.access_token)?;
        client.keep_renewing(Source::Memory(entry));
        Ok(client)
    }

    /// Returns a client that sends this token, such as one from `gristmill token create`. It is not renewed.
    pub fn with_token(self, token: &str) -> Result<Self, Error> {
        let bearer = Bearer::default();
        bearer.set(token)?;
        Ok(Self { bearer, ..self })
    }

    /// Changes the user's password. The user's other sessions and tokens end.
    pub async fn change_password(&self, old: &str, new: &str) -> Result<(), Error> {
        let change = api::ChangePasswordRequest { old_password: old.into(), new_password: new.into() };
        let mut access = AccessClient::new(self.clone());
        self.answered(access.change_password(request(change))).await.map(drop)
    }

    /// Ends the session, or revokes the token. All masters reject it within a second.
    pub async fn logout(self) -> Result<(), Error> {
        let logout = request(api::LogoutRequest { all: false });
        let mut access = AccessClient::new(self.clone());
        self.answered(access.logout(logout)).await.map(drop)
    }

    /// Exchanges a password for the tokens of a new session.
    pub(crate) async fn begin_session(&self, user: &str, password: &str) -> Result<api::TokenResponse, Error> {
        let login = api::LoginRequest { user: user.into(), password: password.into(), label: label() };
        let mut access = AccessClient::new(self.clone());
        self.answered(access.login(request(login))).await
    }
}

/// The session's label in lists: the local user and the host that logged in.
fn label() -> String {
    let user = ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let user = user.unwrap_or_else(|| rustix::process::getuid().as_raw().to_string());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    sanitise(format!("{user}@{host}"))
}

fn sanitise(mut label: String) -> String {
    label.retain(|c| !c.is_control());
    label.truncate(label.floor_char_boundary(MAX_LABEL_BYTES));
    label
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_labels_are_truncated_without_control_characters() {
        assert_eq!(sanitise("ann@host\n\x1b".into()), "ann@host");
        assert_eq!(sanitise("é".repeat(100)).len(), 128);
        assert_eq!(sanitise(format!("x{}", "é".repeat(100))).len(), 127);
        assert!(label().contains('@'));
    }
}
