//! Renders the form for an operation, and the buttons that open it.

use maud::{Markup, html};

use crate::{
    console::operate::{
        catalog::Operation,
        form::{Form, Values},
        inputs::{Input, InputKind},
    },
    model::query::Query,
};

/// A button that opens an operation's form for `subject`. It is a link, so it works without JavaScript.
pub(super) fn button(label: &str, operation: &Operation, subject: &str) -> Markup {
    let (path, query) = operation.form_of(subject);
    html! { a href=(query.address(&path)) { (label) } }
}

/// Like [`button`], for the one operation that would help.
pub(super) fn primary_button(label: &str, operation: &Operation, subject: &str) -> Markup {
    let (path, query) = operation.form_of(subject);
    html! { a.primary href=(query.address(&path)) { (label) } }
}

/// Renders the form. `nodes` are the choices for node inputs, and `query` can prefill inputs by ID.
pub(in crate::console) fn render(form: &Form, nodes: &[String], query: &Query) -> Markup {
    let operation = form.operation;
    let (path, subject) = operation.form_of(&form.of);
    let filled = query.address("");
    let command = form.command(&Values::parse(filled.trim_start_matches('?'))).map(|words| words.line());
    html! {
        form.operation method="post" action=(subject.address(&path)) aria-labelledby="operation-title" {
            h2 #operation-title { (operation.title) " " (form.of) }
            p.muted { (form.description.about) }
            input type="hidden" name="stamp" value=(form.stamp);
            fieldset.inputs {
                @for input in form.inputs() { (field(input, &values_of(form, input, query), nodes)) }
            }
            @if !operation.loss.is_empty() { p.warning { (operation.loss) } }
            div.same {
                span.muted { "Equivalent command" }
                span.command { code { (command.unwrap_or_default()) } button type="button" value="copy" { "Copy" } }
            }
            div.rights hidden {
                p { "This session is read-only. Open the address that " code { "postroad console --web" } " prints, or run the command above." }
                label { "Or enter a token with the operate role " input type="password" autocomplete="off"; }
            }
            pre.output hidden tabindex="0" aria-label="Output" {}
            div.question hidden role="alert" {
                p {}
                label { "Type " b {} " to continue " input type="text" autocomplete="off" autocapitalize="off" spellcheck="false"; }
                p.buttons {
                    button.danger type="button" value="confirm" { "Continue" }
                    button type="button" value="decline" { "Cancel" }
                }
            }
            p.outcome role="status" {}
            p.buttons.steps {
                // Pressing Enter in an input triggers the first button, so put the harmless button first.
                @if let Some(preview) = &operation.preview {
                    button name="step" value="check" formnovalidate { (preview.label) }
                }
                button.main.danger[!operation.loss.is_empty()] name="step" value="run" { (operation.verb) }
                button type="button" value="close" { "Close" }
            }
            noscript { p.warning { "This form requires JavaScript. Without it, run the command above." } }
        }
    }
}

fn values_of<'a>(form: &'a Form, input: &Input, query: &'a Query) -> Vec<&'a str> {
    match (query.get(input.id), form.present.get(input.id)) {
        ("", Some(present)) => present.iter().map(String::as_str).collect(),
        ("", None) => Vec::new(),
        (filled, _) => vec![filled],
    }
}

fn field(input: &Input, values: &[&str], nodes: &[String]) -> Markup {
    let label = &input.label;
    let id = format!("input-{}", input.id);
    let help = format!("help-{}", input.id);
    let condition = Some(label.condition).filter(|condition| !condition.is_empty());
    let choice = |choices: &[String]| {
        html! {
            select id=(id) name=(input.id) required[input.is_required] aria-describedby=(help) {
                @if values.is_empty() {
                    option value="" { @if input.is_required { "choose one" } @else { (label.placeholder) } }
                }
                @for choice in current_first(values, choices) {
                    option value=(choice) selected[values.contains(&choice)] { (label.choice(choice)) }
                }
            }
        }
    };
    html! {
        div.field data-condition=[condition] data-default=[condition.and(Some(label.placeholder))] {
            @if input.kind == InputKind::Nodes { span id=(id) { (label.text) } }
            @else { label for=(id) { (label.text) } }
            @match &input.kind {
                InputKind::Switch => {
                    input id=(id) type="checkbox" name=(input.id) checked[!values.is_empty()] aria-describedby=(help);
                }
                InputKind::Choice(choices) => { (choice(choices)) }
                InputKind::Node => { (choice(nodes)) }
                InputKind::Nodes => { (ordered_nodes(input, &id, values, nodes)) }
                InputKind::Text | InputKind::Words => {
                    input id=(id) type="text" name=(input.id) value=(values.join(" ")) placeholder=(label.placeholder)
                        required[input.is_required] aria-describedby=(help) autocomplete="off" autocapitalize="off"
                        spellcheck="false";
                }
            }
            small id=(help) { (label.help) }
        }
    }
}

/// The current values in order, followed by the other choices. A node that is down only appears if it is a current
/// value.
fn current_first<'a>(values: &[&'a str], choices: &'a [String]) -> Vec<&'a str> {
    let others = choices.iter().map(String::as_str).filter(|choice| !values.contains(choice));
    values.iter().copied().chain(others).collect()
}

/// A reorderable list of nodes. The browser submits the checked nodes in list order.
fn ordered_nodes(input: &Input, label: &str, values: &[&str], nodes: &[String]) -> Markup {
    html! {
        div role="group" aria-labelledby=(label) {
            // Without this, a list with nothing checked would not be submitted at all.
            input type="hidden" name=(input.id) value="";
            ol.order {
                @for node in current_first(values, nodes) {
                    li {
                        label { input type="checkbox" name=(input.id) value=(node) checked[values.contains(&node)]; " " (node) }
                        button type="button" value="up" aria-label={ "Move " (node) " up" } { "↑" }
                        button type="button" value="down" aria-label={ "Move " (node) " down" } { "↓" }
                    }
                }
            }
        }
    }
}
