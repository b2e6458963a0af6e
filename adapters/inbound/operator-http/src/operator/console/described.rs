//! Generates the console's button and form from an operator action's *descriptor*, which declares
//! its route, its *subject* (the object that it acts on), its options and its permissions.

use crate::console::action::{Action, Field, Input, LinkedAction, field, missing};
use crate::console::confirmation;
use crate::console::context::{Context, Form, Params, segment, url};
use crate::console::form::{buttons, form_page, label_errors, sheet};
use crate::console::page::{self, ErrorPage, page, prose};
use crate::console::suggestions::{self, Known};
use application_core::operator::Principal;
use application_core::operator::actions::{ActionKind, Descriptor, Format, Parameter};
use application_core::shell;
use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use serde_json::Value;

pub(crate) const URL: &str = "/console/actions";

/// The buttons that open these actions' forms.
pub(crate) fn buttons_of(principal: &Principal, kinds: &[ActionKind]) -> Html {
    let params = Params::default();
    let actions = kinds.iter().map(|kind| action(kind.descriptor(), principal, &params));
    buttons(URL, &actions.collect::<Vec<_>>())
}

/// An action, and the URL of its form with these fields filled in.
pub(crate) fn prefilled(
    principal: &Principal,
    kind: ActionKind,
    fields: &[(&str, &str)],
) -> LinkedAction {
    let action = action(kind.descriptor(), principal, &Params::default());
    LinkedAction { form_url: url(&format!("{URL}/{}", action.word), fields), action }
}

/// Executes a submitted form and shows the result.
/// Otherwise, or if the action is rejected, shows the form.
pub(crate) async fn form(
    context: Context,
    Path(name): Path<String>,
    form: Form,
) -> Result<Response, ErrorPage> {
    let Some(descriptor) = descriptors().find(|descriptor| descriptor.name == name) else {
        return Err(page::missing().await);
    };

    let mut action = action(descriptor, &context.who, &form.params);
    let mut refused = None;
    if form.sent {
        let mut request = action.request(&form.params);
        // The subject goes in the route's path, not in the body.
        if let (Some(subject), Some(members)) = (&descriptor.subject, request.as_object_mut()) {
            members.remove(subject.name);
        }

        match context.post(&action.path, &form.key, &request).await {
            Ok(outcome) => return Ok(result(&context, descriptor, &form, &outcome)),
            Err(error) => refused = Some(label_errors(error, &action)),
        }
    }

    suggestions::add(&context, &mut action).await;
    let body = sheet(&action, &form, refused.as_ref(), URL, &html! {});
    Ok(form_page(&context, &action, refused.as_ref(), &body))
}

/// Returns to the page on which the action began, with a confirmation. The result gets its own page
/// if it is a bulk action to review, or if its message is too long for the confirmation's cookie.
fn result(context: &Context, descriptor: &Descriptor, form: &Form, outcome: &Value) -> Response {
    let subject = subject(descriptor, &form.params).unwrap_or("outbox");
    let message = (descriptor.success)(subject, outcome);
    let origin = form.origin_or("/console");
    let bulk = outcome["bulkId"].as_str();
    if bulk.is_none() && message.len() <= confirmation::MAX_BYTES {
        return confirmation::redirect(&origin, &message);
    }

    let body = html! {
        div data-no-refresh {
            @for line in message.lines() { p.effect role="status" { (prose(line)) } }
            p.row {
                @if let Some(id) = bulk {
                    a.button href={ "/console/bulk/" (segment(id)) "?" (form.params.reasons()) } { "Review the bulk action" }
                }
                a href=(origin) { "Go back" }
            }
        }
    };
    page(context, descriptor.title, &body)
}

/// How a parameter's value is entered.
fn input(descriptor: &Descriptor, parameter: &Parameter) -> Input {
    match (parameter.format, parameter.name) {
        (Format::Flag, _) => Input::Flag,
        (Format::Destination, _) => Input::Name(Known::Destination),
        // An action on a subscription calls its subject `name`.
        (_, "name" | "subscription") => Input::Name(Known::Subscription),
        // The `contracts` commands act on one version, and other actions filter by name.
        (_, "contract") if descriptor.command[0] == "contracts" => {
            Input::Name(Known::ContractVersion)
        }
        (_, "contract") => Input::Name(Known::Contract),
        _ => Input::Text,
    }
}

fn descriptors() -> impl Iterator<Item = &'static Descriptor> {
    ActionKind::ALL.iter().map(|kind| kind.descriptor())
}

fn subject<'p>(descriptor: &Descriptor, params: &'p Params) -> Option<&'p str> {
    params.get(descriptor.subject.as_ref()?.name)
}

/// Builds an action's form fields, API route and CLI command, for the subject that `params` has.
pub(crate) fn action(
    descriptor: &'static Descriptor,
    principal: &Principal,
    params: &Params,
) -> Action {
    let value = subject(descriptor, params);
    let mut command = format!("countersign {}", descriptor.command.join(" "));
    let mut fields = Vec::new();
    if let Some(subject) = &descriptor.subject {
        command = shell::with_ids(&command, &[value.unwrap_or(subject.cli)]);
        fields.push(Field {
            input: input(descriptor, subject),
            ..field(subject.name, subject.label, subject.help, "")
        });
    }
    fields.extend(descriptor.options.iter().map(|option| Field {
        optional: !option.required,
        input: input(descriptor, option),
        ..field(option.name, option.label, option.help, option.cli)
    }));

    // A principal with limited roles can act only on a destination.
    let format = descriptor.subject.as_ref().map(|subject| subject.format);
    let limited = (principal.is_limited() && format != Some(Format::Destination))
        .then(|| "your roles are limited to some destinations or tenants".to_owned());

    Action {
        word: descriptor.name,
        name: descriptor.title,
        effect: format!("{}.", descriptor.summary),
        unavailable: missing(principal, descriptor.permissions).or(limited),
        destructive: descriptor.needs_approval,
        approval: descriptor.needs_approval,
        path: descriptor.path(&segment(value.unwrap_or_default())),
        fields,
        command,
        ..Action::default()
    }
}
