//! Pages for the login, for passwords, and for users.

use gristmill_proto::v1 as api;
use maud::{Markup, html};

use super::{Sections, Visitor, button, confirmed_button, encoded, time};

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
pub(crate) fn password(user: &str, must_change: bool, error: Option<&str>) -> Sections {
    let form = html! {
        h1 { "Change your password" }
        @if must_change {
            p.notice { "Your current password was generated. Choose your own before you continue." }
        }
        @if let Some(error) = error {
            p.trouble role="alert" { (error) }
        }
        form.fields method="post" action="/ui/password" {
            // Include the user name as a hidden field, because password managers need it.
            input type="text" name="user" value=(user) autocomplete="username" hidden;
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

/// Shows a generated password. It cannot be shown again.
pub(crate) fn new_password(user: &str, password: &str) -> Sections {
    let page = html! {
        h1 { "Password of " (user) }
        p { "It is shown only once, and must be changed at the next login:" }
        pre.command.card { code #password { (password) } }
        p { a href="/ui/users" { "Go to the users" } }
    };
    vec![("told", page)]
}

pub(crate) fn users(users: &[api::User], roles: &[api::Role], visitor: &Visitor) -> Sections {
    let may_manage = visitor.may("users.manage");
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
                        (row(user, roles, may_manage))
                    }
                }
            }
        }
    };

    let add = html! {
        @if may_manage {
            h2 { "Add a user" }
            form.filter method="post" action="/ui/users" {
                label {
                    "Name "
                    input type="text" name="name" required maxlength="64" pattern="[a-z][a-z0-9._\\-]*";
                }
                label { "Role " (role_select(roles, "user")) }
                button.primary { "Add" }
            }
        }
    };
    vec![("users", list), ("add", add)]
}

fn role_select(roles: &[api::Role], chosen: &str) -> Markup {
    html! {
        select name="role" {
            option value="" selected[chosen.is_empty()] { "none" }
            @for role in roles {
                option value=(role.name) selected[role.name == chosen] { (role.name) }
            }
        }
    }
}

fn row(user: &api::User, roles: &[api::Role], may_manage: bool) -> Markup {
    let url = |action: &str| format!("/ui/users/{}/{action}", encoded(&user.name));
    let state = if user.disabled { "disabled" } else { "active" };
    let question = |action: &str| format!("{action} {}? Their sessions and tokens end.", user.name);
    html! {
        tr {
            td { (user.name) }
            td {
                @if may_manage {
                    form.inline method="post" action=(url("role")) data-confirm=(question("Change the role of")) {
                        (role_select(roles, &user.role)) " "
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
                @if may_manage {
                    @if user.disabled {
                        (button(&url("enable"), "Enable"))
                    } @else {
                        (confirmed_button(&url("disable"), "Disable", &question("Disable")))
                    }
                    (confirmed_button(&url("password"), "New password", &question("Reset the password of")))
                    (confirmed_button(&url("remove"), "Remove", &question("Remove")))
                }
            }
        }
    }
}
