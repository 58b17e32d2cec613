//! The kind `security.policy`: reads and writes the fields of a [`Policy`].

use super::fields::{Example, FieldValue, Fields};
use super::nodes::YamlMapping;
use super::suggest::did_you_mean;
use crate::core::policy::{
    Effect, Field, Operand, Operator, Pattern, Permission, Policy, PolicyCondition,
};
use crate::core::types::error::{Error, Result};

/// Reads the fields of a `security.policy`. Returns None if it has reported a problem.
pub(super) fn read(fields: &mut Fields<'_>) -> Option<Policy> {
    let groups = fields.nonempty_list("groups", |value| match value.text()? {
        "" => Err(Error::invalid("the name of the group is empty; write one, or remove the item")),
        group => Ok(group.to_owned()),
    });
    let example = Example("{effect: allow, actions: store.key.get, resources: app:cache}");
    fields.report_if_missing("policy", example);
    let mut section = fields.mapping("policy")?;
    let effect = section.required("effect", Example("allow"), |value| match value.text()? {
        "allow" => Ok(Effect::Allow),
        "deny" => Ok(Effect::Deny),
        other => Err(Error::invalid(format!("{other:?} is not an effect; write allow or deny"))),
    });
    section.report_if_missing("actions", Example("\"store.key.*\""));
    let actions = section.nonempty_list("actions", action_pattern);
    section.report_if_missing("resources", Example("\"app:*\""));
    let resources = section.nonempty_list("resources", |value| Pattern::parse(value.text()?));
    let conditions = section.mappings("conditions", EXAMPLE_CONDITIONS);
    let conditions = conditions.into_iter().map(read_condition).collect::<Vec<_>>();
    section.report_unknown_fields();

    // Give up on invalid fields only now, so that all problems are reported in one run.
    let mut policy =
        Policy::new(effect?, actions?, resources?).with_groups(groups.unwrap_or_default());
    for condition in conditions {
        policy = policy.with_condition(condition?);
    }
    Some(policy)
}

/// Writes the fields of a `security.policy`.
pub(super) fn write(policy: &Policy, yaml: &mut YamlMapping) {
    if policy.groups().next().is_some() {
        yaml.add_texts("groups", policy.groups().map(str::to_owned));
    }
    let mut section = yaml.new_section();
    let effect = match policy.effect() {
        Effect::Allow => "allow",
        Effect::Deny => "deny",
    };
    section.add_text("effect", effect);
    section.add_texts("actions", policy.actions().iter().map(Pattern::to_text));
    section.add_texts("resources", policy.resources().iter().map(Pattern::to_text));
    let conditions = policy.conditions().iter();
    section
        .add_mappings("conditions", conditions.map(|condition| condition_to_yaml(condition, yaml)));
    yaml.add_mapping("policy", section);
}

fn condition_to_yaml(condition: &PolicyCondition, parent: &YamlMapping) -> YamlMapping {
    let mut yaml = parent.new_section();
    yaml.add_text("field", &condition.field().to_text());
    yaml.add_text("operator", condition.operator().as_str());
    match condition.operand() {
        Operand::None => {}
        Operand::One(value) => yaml.add_value("value", &value),
        Operand::Many(values) => yaml.add_values("value", &values),
    }
    yaml
}

fn action_pattern(value: &FieldValue<'_>) -> Result<Pattern> {
    let text = value.text()?;
    let pattern = Pattern::parse(text)?;
    if pattern.misses_every_permission() {
        let known = Permission::ALL.map(Permission::as_str);
        let suggestion = did_you_mean(text, known);
        let known = known.join(", ");
        let message = format!("{text:?} matches no action{suggestion} (expected one of {known})");
        return Err(Error::invalid(message));
    }
    Ok(pattern)
}

/// Reads one condition. Returns None if it has reported a problem.
fn read_condition(mut fields: Fields<'_>) -> Option<PolicyCondition> {
    let field = fields.required("field", Example("key"), |value| {
        let text = value.text()?;
        Field::parse(text).ok_or_else(|| unknown("field", text, &Field::FORMS))
    });
    let operator = fields.required("operator", Example("eq"), |value| {
        let text = value.text()?;
        let names = Operator::ALL.map(|(name, _)| name);
        Operator::parse(text).ok_or_else(|| unknown("operator", text, &names))
    });
    let condition = match (field, operator) {
        (Some(field), Some(operator)) => read_value(&mut fields, &field, operator),
        // The allowed values depend on both, so the rest of the condition can't be checked.
        _ => return None,
    };
    fields.report_unknown_fields();
    condition
}

fn read_value(
    fields: &mut Fields<'_>,
    field: &Field,
    operator: Operator,
) -> Option<PolicyCondition> {
    let condition = |operand| PolicyCondition::new(field.clone(), operator, operand);
    match operator {
        Operator::Exists | Operator::Nexists => {
            // These operators take no value, so report a problem if the `value` field is present.
            fields.optional("value", reject_value);
            condition(Operand::None).ok()
        }
        Operator::In | Operator::Nin => {
            fields.report_if_missing("value", Example("[a, b]"));
            let values = fields.items("value", |value| {
                let item = value.scalar()?;
                // Each value is checked alone, so that a problem is reported at its position.
                condition(Operand::Many(vec![item.clone()])).map(|_| item)
            });
            // Any invalid item was reported above.
            condition(Operand::Many(values?)).ok()
        }
        _ => fields.required("value", Example("\"...\""), |value| {
            condition(Operand::One(value.scalar()?))
        }),
    }
}

fn reject_value(_: &FieldValue<'_>) -> Result<()> {
    Err(Error::invalid("exists and nexists take no value; remove it"))
}

fn unknown(what: &str, text: &str, known: &[&str]) -> Error {
    let suggestion = did_you_mean(text, known.iter().copied());
    let known = known.join(", ");
    Error::invalid(format!(
        "{text:?} is not a known {what} of a condition{suggestion} (expected one of {known})"
    ))
}

const EXAMPLE_CONDITIONS: Example<'static> =
    Example("[{field: key, operator: matches, value: \"^user:\"}]");
