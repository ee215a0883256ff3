//! What an open Cluster page shows in place of the masters' roles while they have no majority.

use maud::html;

use super::Sections;

/// Lists the addresses of the masters with a vote.
pub(crate) fn masters(answering: &[String], silent: &[String]) -> Sections {
    let masters = html! {
        h2 { "Masters" }
        p.trouble.current { "There is no majority. No job starts or ends until more than half of the masters answer." }
        div.scrolls {
            table {
                thead {
                    tr {
                        th { "Address" }
                        th { "State" }
                    }
                }
                tbody {
                    @for address in answering {
                        tr {
                            td { (address) }
                            td { span.badge { "answers" } }
                        }
                    }
                    @for address in silent {
                        tr {
                            td { (address) }
                            td { span.badge.silent { "no answer" } }
                        }
                    }
                }
            }
        }
    };
    vec![("masters", masters)]
}
