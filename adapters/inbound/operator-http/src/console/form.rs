//! Action buttons, and the form behind each.
//!
//! Invariant: an action carries the version that the operator saw. A form keeps one idempotency key
//! from its first display until it succeeds, so submitting it twice acts once.

use super::action::{Action, Choice, Field, Input, LinkedAction};
use super::context::{Context, Form, Params};
use super::page::{ErrorPage, command, count, missing, page};
use super::{confirmation, reads, suggestions};
use application_core::operator::actions::retry_warning;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use maud::{Html, html};

/// Each action's button with its effect, or with the reason why it is unavailable. The URL of an
/// action's form is `base_url`, followed by the action's `word`.
pub(crate) fn buttons(base_url: &str, actions: &[Action]) -> Html {
    prefilled_buttons(base_url, "", actions)
}

/// Like [`buttons`], with a query string that prefills the forms.
pub(crate) fn prefilled_buttons(base_url: &str, query: &str, actions: &[Action]) -> Html {
    let separator = if query.is_empty() { "" } else { "?" };
    let form_url = |action: &Action| format!("{base_url}/{}{separator}{query}", action.word);
    button_list(actions.iter().map(|action| button(&form_url(action), action)).collect())
}

/// Like [`buttons`], with the URL of each action's form.
pub(crate) fn linked_buttons<'a>(actions: impl IntoIterator<Item = &'a LinkedAction>) -> Html {
    button_list(
        actions.into_iter().map(|linked| button(&linked.form_url, &linked.action)).collect(),
    )
}

fn button_list(buttons: Vec<Html>) -> Html {
    html! { @if !buttons.is_empty() { ul.acts { @for button in buttons { li { (button) } } } } }
}

fn button(form_url: &str, action: &Action) -> Html {
    html! {
        @match &action.unavailable {
            None => a.button data-destructive[action.destructive] href=(form_url) { (action.name) }
            Some(_) => span.button aria-disabled="true" role="link" { (action.name) }
        }
        p { @match &action.unavailable {
            None => (action.effect),
            Some(why) => { "Unavailable: " (why) "." }
        } }
    }
}

/// Where an action's form stands in the console.
pub(crate) struct Placement<'a> {
    /// Names the event, record or job that the action is about, above the form.
    pub(crate) subject: &'a Html,
    /// The URL of the link "Go back", unless the form knows the page from which it was opened.
    pub(crate) back: &'a str,
    /// The page that follows a successful action, if that is not the one to go back to.
    pub(crate) done: Option<&'a str>,
}

/// Serves the form of the action whose URL ends with `word`. Executes it if it was submitted.
/// Otherwise, or if the action is rejected, shows it.
pub(crate) async fn serve_form(
    context: &Context,
    actions: Vec<Action>,
    word: &str,
    mut form: Form,
    Placement { subject, back, done }: Placement<'_>,
) -> Result<Response, ErrorPage> {
    let Some(mut action) = actions.into_iter().find(|action| action.word == word) else {
        return Err(missing().await);
    };

    let mut refused = None;
    let mut reassigned = None;
    if form.sent {
        let request = action.request(&form.params);
        match context.post(&action.path, &form.key, &request).await {
            // Reassigning events to new partitions moves one batch per request. The form is shown
            // again, with a new key, for the next.
            Ok(outcome) if outcome["more"] == true => {
                reassigned = outcome["moved"].as_u64();
                form.key = uuid::Uuid::new_v4().to_string();
            }
            Ok(outcome) => {
                let origin = form.origin_or(back);
                let message = format!("{}{}", action.confirmation, retry_warning(&outcome));
                // An audited read, such as of a payload, shows its result instead of redirecting.
                let read_page = reads::result(context, word, outcome, &origin, subject);
                let next = done.unwrap_or(&origin);
                return Ok(read_page.unwrap_or_else(|| confirmation::redirect(next, &message)));
            }
            Err(error) => refused = Some(label_errors(error, &action)),
        }
    }

    suggestions::add(context, &mut action).await;
    let body = html! {
        @if let Some(reassigned) = reassigned { p.subject { "Reassigned " (count(reassigned)) " events. More remain; submit the form again." } }
        (sheet(&action, &form, refused.as_ref(), back, subject))
    };
    Ok(form_page(context, &action, refused.as_ref(), &body))
}

/// The page of an action's form. After a rejected submission, it has the error's HTTP status.
pub(crate) fn form_page(
    context: &Context,
    action: &Action,
    refused: Option<&ErrorPage>,
    body: &Html,
) -> Response {
    let status = refused.map_or(200, |error| error.0.status);
    let status = StatusCode::from_u16(status).unwrap_or_default();
    (status, page(context, action.name, body)).into_response()
}

/// An action's form below its `subject`, with the error of its last submission if that was
/// `refused`. The hidden fields keep the idempotency key and the version that the operator saw.
pub(crate) fn sheet(
    action: &Action,
    form: &Form,
    refused: Option<&ErrorPage>,
    back: &str,
    subject: &Html,
) -> Html {
    let fields = action.all_fields();
    let names: Vec<_> = fields.iter().map(|field| field.name).collect();

    html! {
        (subject)
        p.effect { (action.effect) }
        @if let Some(refused) = refused { (refused.markup()) }
        @if let Some(unavailable) = &action.unavailable {
            p.refused { "Unavailable: " (unavailable) "." }
        }
        form.sheet method="post" {
            input type="hidden" name="key" value=(form.key);
            input type="hidden" name="seen" value=(action.seen);
            input type="hidden" name=(Form::ORIGIN) value=[form.params.get(Form::ORIGIN)];
            @for field in &fields { (input(field, &form.params, refused)) }
            div.row {
                button data-destructive[action.destructive] disabled[action.unavailable.is_some()] { (action.name) }
                a href=(form.origin_or(back)) { "Go back" }
                @if refused.is_some() { a href={ "?" (form.params.target(&names).query()) } { "Reload" } }
            }
        }
        @if !action.command.is_empty() { (command(&action.as_command(&form.params))) }
    }
}

/// Names the action's fields in an error by their labels, instead of JSON pointers or CLI flags.
pub(crate) fn label_errors(mut error: ErrorPage, action: &Action) -> ErrorPage {
    let fields = action.all_fields();
    for field in fields.iter().filter(|field| !field.option.is_empty()) {
        error.0.detail = field.labelled_in(&error.0.detail);
    }
    error.labelled(&Vec::from_iter(fields.iter().map(|field| (field.name, field.label))))
}

/// A field's label, hint and control, with the value entered so far.
fn input(field: &Field, params: &Params, error: Option<&ErrorPage>) -> Html {
    // After `label_errors`, each message starts with the label of its field.
    let label = format!("{}: ", field.label);
    let invalid =
        error.is_some_and(|error| error.0.errors.iter().any(|message| message.starts_with(&label)));
    let value = params.get(field.name);
    let hint = (!field.hint.is_empty()).then(|| format!("{}-hint", field.name));

    html! {
        label for=(field.name) { (field.label) }
        @if let Some(hint) = &hint { p id=(hint) { (field.hint) } }
        @match &field.input {
            Input::Text | Input::Name(_) => {
                @let list = (!field.suggestions.is_empty()).then(|| format!("{}-names", field.name));
                input id=(field.name) name=(field.name) value=[value] required[!field.optional] autocomplete="off"
                      list=[&list] aria-describedby=[hint] aria-invalid=[invalid.then_some("true")];
                @if let Some(list) = &list {
                    datalist id=(list) { @for name in &field.suggestions { option value=(name) {} } }
                }
            }
            Input::Flag => select id=(field.name) name=(field.name) {
                option value="" { "No" }
                option value="true" selected[value == Some("true")] { "Yes" }
            },
            Input::Choice(choices) => select id=(field.name) name=(field.name) {
                @for Choice { value: offered, label } in choices {
                    option value=(offered) selected[value == Some(offered)] { (label) }
                }
            },
        }
    }
}
