//! The parts that all forms share. Each form carries the key of the page that shows it, by which `web::once` detects a
//! form that is sent twice.

use maud::{Html, html};

use super::Visitor;

impl Visitor {
    /// The hidden field that every form with `method="post"` needs.
    pub(crate) fn form_key(&self) -> Html {
        html! { input type="hidden" name="once" value=(self.form_key); }
    }

    /// A form with a single button.
    pub(crate) fn button(&self, action: &str, label: &str) -> Html {
        let question = None;
        self.button_form(action, label, question)
    }

    /// Like [`Self::button`], but the browser asks `question` before submitting the form.
    pub(crate) fn confirmed_button(&self, action: &str, label: &str, question: &str) -> Html {
        self.button_form(action, label, Some(question))
    }

    fn button_form(&self, action: &str, label: &str, question: Option<&str>) -> Html {
        html! {
            form.inline method="post" action=(action) data-confirm=[question] {
                (self.form_key())
                button { (label) }
            }
        }
    }
}
