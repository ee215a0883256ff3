//! Pages for the login, for passwords, and for users.

use gristmill_cluster::control::rights::RIGHTS;
use gristmill_proto::v1 as api;
use maud::{Html, html};

use super::{Sections, Visitor, encoded, time};

/// The login form. `next` is the page to show after the login.
pub(crate) fn login(next: &str, user: &str, error: Option<&str>) -> Sections {
    let form = html! {
        h1 { "Log in" }
        @if let Some(error) = error {
            p.trouble role="alert" { (error) }
        }
        form.fields method="post" action="/ui/login" {
            input type="hidden" name="next" value=(next);
            label {
                "User"
                input type="text" name="user" value=(user) required autofocus autocomplete="username" maxlength="64";
            }
            label {
                "Password"
                input type="password" name="password" required autocomplete="current-password";
            }
            button.primary { "Log in" }
        }
    };
    vec![("login", form)]
}

/// The form for a user to change their own password. `must_change` is true if the user has to change it before doing
/// anything else.
pub(crate) fn password(visitor: &Visitor, must_change: bool, error: Option<&str>) -> Sections {
    let form = html! {
        h1 { "Change your password" }
        @if must_change {
            p.notice { "Your current password was generated. Choose your own before you continue." }
        }
        @if let Some(error) = error {
            p.trouble role="alert" { (error) }
        }
        form.fields method="post" action="/ui/password" {
            (visitor.form_key())
            // Include the user name as a hidden field, because password managers need it.
            input type="text" name="user" value=(visitor.name) autocomplete="username" hidden;
            label {
                "Old password"
                input type="password" name="old" required autocomplete="current-password";
            }
            label {
                "New password"
                input type="password" name="new" required minlength="12" autocomplete="new-password";
                small { "At least 12 characters." }
            }
            button.primary { "Change" }
        }
    };
    vec![("password", form)]
}

/// Shows a generated password.
pub(crate) fn new_password(user: &str, password: &str) -> Sections {
    let page = html! {
        h1 { "Password of " (user) }
        p { "Copy it now: it is shown only for a few minutes. It must be changed at the next login." }
        pre.command.card { code #password { (password) } }
        p { a href="/ui/users" { "Go to the users" } }
    };
    vec![("told", page)]
}

/// The page of a generated password that is no longer shown.
pub(crate) fn hidden_password(user: &str) -> Sections {
    let page = html! {
        h1 { "Password of " (user) }
        p { "It is no longer shown. If it is lost, choose New password beside the user." }
        p { a href="/ui/users" { "Go to the users" } }
    };
    vec![("told", page)]
}

pub(crate) fn users(users: &[api::User], roles: &[api::Role], visitor: &Visitor) -> Sections {
    let table = UserTable { roles, visitor, last_administrator: last_administrator(users, roles) };
    let list = html! {
        h1 { "Users" }
        div.scrolls {
            table {
                thead {
                    tr {
                        th { "User" }
                        th { "Role" }
                        th { "State" }
                        th.number { "Sessions" }
                        th.number { "Jobs" }
                        th { "Files below" }
                        th { "Created" }
                        th {}
                    }
                }
                tbody {
                    @for user in users {
                        (table.row(user))
                    }
                }
            }
        }
    };
    vec![("users", list)]
}

/// A user who could not be added.
pub(crate) struct RefusedUser<'f> {
    pub(crate) name: &'f str,
    pub(crate) role: &'f str,
    pub(crate) reason: &'f str,
    /// Whether the reason is that the user would get existing files, jobs or apps.
    pub(crate) would_inherit: bool,
}

/// The form that adds a user.
pub(crate) fn add_user(roles: &[api::Role], visitor: &Visitor, refused: Option<&RefusedUser<'_>>) -> Html {
    let name = refused.map(|refused| refused.name);
    let role = refused.map_or("user", |refused| refused.role);
    let would_inherit = refused.is_some_and(|refused| refused.would_inherit);
    let offers_inheriting = would_inherit && visitor.may("data.read.any") && visitor.may("data.write.any");
    html! {
        h2 { "Add a user" }
        @if let Some(refused) = refused {
            p.trouble role="alert" { (refused.reason) }
        }
        @if offers_inheriting {
            p { "Choose another name. If they are meant for this user, tick the box." }
        } @else if would_inherit {
            p { "Choose another name, or ask an administrator who may read and write all files." }
        }
        form.filter method="post" action="/ui/users" {
            (visitor.form_key())
            label {
                "Name "
                input type="text" name="name" value=[name] required autofocus[refused.is_some()] maxlength="64"
                    pattern="[a-z][a-z0-9._\\-]*";
            }
            label { "Role " (role_select(roles, role, visitor)) }
            @if offers_inheriting {
                label.check {
                    input type="checkbox" name="inherit";
                    " Give the user these files, jobs and apps"
                }
            }
            button.primary { "Add" }
        }
    }
}

/// Whether the visitor has all rights of a role, as is needed to grant it and to change its users.
fn has_rights_of(visitor: &Visitor, role: &api::Role) -> bool {
    role.rights.iter().all(|right| visitor.may(right))
}

/// The name of the only enabled user with all rights; `None` if there are several.
fn last_administrator<'u>(users: &'u [api::User], roles: &[api::Role]) -> Option<&'u str> {
    let has_all_rights = |name: &str| roles.iter().any(|role| role.name == name && role.rights.len() == RIGHTS.len());
    let mut administrators = users.iter().filter(|user| !user.disabled && has_all_rights(&user.role));
    let first = administrators.next()?;
    if administrators.next().is_some() { None } else { Some(&first.name) }
}

/// Offers the roles that the visitor may grant.
fn role_select(roles: &[api::Role], chosen: &str, visitor: &Visitor) -> Html {
    html! {
        select name="role" {
            option value="" selected[chosen.is_empty()] { "none" }
            @for role in roles.iter().filter(|role| has_rights_of(visitor, role)) {
                option value=(role.name) selected[role.name == chosen] { (role.name) }
            }
        }
    }
}

/// Renders the rows of users, with only the forms that the cluster would accept from the visitor.
struct UserTable<'t> {
    roles: &'t [api::Role],
    visitor: &'t Visitor,
    last_administrator: Option<&'t str>,
}

impl UserTable<'_> {
    fn may_manage(&self, user: &api::User) -> bool {
        let role = self.roles.iter().find(|role| role.name == user.role);
        self.visitor.may("users.manage") && role.is_none_or(|role| has_rights_of(self.visitor, role))
    }

    fn row(&self, user: &api::User) -> Html {
        let visitor = self.visitor;
        let may_revoke = self.may_manage(user) && self.last_administrator != Some(user.name.as_str());
        let may_reset = self.may_manage(user) && user.name != visitor.name;

        let url = |action: &str| format!("/ui/users/{}/{action}", encoded(&user.name));
        let state = if user.disabled { "disabled" } else { "active" };
        let question = |action: &str| format!("{action} {}? Their sessions and tokens end.", user.name);
        html! {
            tr {
                td { (user.name) }
                td {
                    @if may_revoke {
                        form.inline method="post" action=(url("role")) data-confirm=(question("Change the role of")) {
                            (visitor.form_key())
                            (role_select(self.roles, &user.role, visitor)) " "
                            button.plain { "Set" }
                        }
                    } @else {
                        (user.role)
                    }
                }
                td {
                    span class=(format!("badge {state}")) { (state) }
                }
                td.number { (user.sessions) }
                td.number { (user.jobs) }
                td { code { (user.prefix) } }
                td { (time(user.created_ms)) }
                td.buttons {
                    @if may_revoke && user.disabled {
                        (visitor.button(&url("enable"), "Enable"))
                    } @else if may_revoke {
                        (visitor.confirmed_button(&url("disable"), "Disable", &question("Disable")))
                    }
                    @if may_reset {
                        (visitor.confirmed_button(&url("password"), "New password", &question("Reset the password of")))
                    }
                    @if may_revoke {
                        (visitor.confirmed_button(&url("remove"), "Remove", &question("Remove")))
                    }
                }
            }
        }
    }
}

/// The start page of a user whose role allows none of the pages.
pub(crate) fn no_pages(visitor: &Visitor) -> Sections {
    let page = html! {
        h1 { "Welcome, " (visitor.name) }
        p { "You have no right to use any of these pages yet. Ask an administrator for a role." }
    };
    vec![("welcome", page)]
}
