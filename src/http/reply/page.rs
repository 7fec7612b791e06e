//! Renders rejections as HTML pages. A page names the problem, says whether the user was charged,
//! and gives the next step.

use crate::http::problem::Problem;

/// The default template. Templates refer to the fields of a [`Notice`] in braces.
const PAGE: &str = include_str!("page.html");

/// The marker at which a web framework's adapter may insert a form that resubmits the request. This
/// module can't build that form, because only the adapter knows the request's fields.
const FORM: &str = "<!-- form -->";

/// The texts of a page, written for end users. They contain no character that needs HTML escaping.
struct Notice {
    title: &'static str,
    payment: &'static str,
    advice: String,
}

const NOT_CHARGED: &str = "You haven’t been charged.";
/// The text for cases in which an earlier request with the key may have been executed.
const NOT_THIS_TIME: &str = "You haven’t been charged this time. If you sent this form before, you may have been charged \
     then.";
const MAY_BE_CHARGED: &str = "You may have been charged.";

const RELOAD: &str =
    "If your browser asks to resend the form, confirm. It will be processed only once.";
const CHECK_FIRST: &str = "Please check your orders, or contact us, before you send it again.";

impl Problem {
    fn notice(&self) -> Notice {
        let (title, payment, advice) = match self {
            Self::KeyMissing | Self::KeyInvalid(_) => (
                "We can’t accept this form",
                NOT_CHARGED,
                "Go back, reload the page with the form, and send it again.".into(),
            ),
            Self::KeyReused => (
                "This form was sent before, with other details",
                "You haven’t been charged this time. You may have been charged when you first \
                 sent it.",
                "Please check your orders. To place another order, open the form again.".into(),
            ),
            Self::InProgress => (
                "We’re still working on it",
                "We have received your form, and won’t charge you twice.",
                format!("Wait a few seconds, then reload this page. {RELOAD}"),
            ),
            Self::OutcomeUnknown => (
                "We don’t know yet whether this went through",
                MAY_BE_CHARGED,
                "Please don’t send it again. Check your orders, or contact us and we’ll find out."
                    .into(),
            ),
            Self::ResponseNotKept(_) | Self::RecordCorrupt => (
                "This has already been processed",
                "You won’t be charged again.",
                "We can’t show you the confirmation. Please check your orders.".into(),
            ),
            Self::CarriedOut => (
                "A request with this key was carried out",
                "You haven’t been charged a second time.",
                "If you don’t find it among your orders, send it again as a new order.".into(),
            ),
            // A handler also rejects a request after its provider's 500, which a charge may follow.
            Self::NotAccepted(_) => (
                "Your request was not accepted",
                "If it was a payment, the charge was declined or could not be confirmed.",
                "You can go back to the form, check your details, and send it again.".into(),
            ),
            Self::RequestTooLarge { most: max_len, .. } => (
                "This form is too large",
                NOT_CHARGED,
                format!(
                    "The form and its files are limited to {} in total. Go back, and choose \
                     smaller files.",
                    size(*max_len)
                ),
            ),
            Self::RequestIncomplete | Self::LengthRequired => (
                "We received only part of your form",
                NOT_THIS_TIME,
                "Go back, and send it again.".into(),
            ),
            Self::NothingHappened => (
                "Something went wrong",
                NOT_THIS_TIME,
                "Wait a minute, then go back, and send it again.".into(),
            ),
            Self::Unavailable | Self::Overloaded => (
                "We can’t process your form right now",
                NOT_THIS_TIME,
                format!("Wait a minute, then reload this page. {RELOAD}"),
            ),
            Self::CommitFailed | Self::NoResponse(_) => {
                ("We don’t know yet whether this went through", MAY_BE_CHARGED, CHECK_FIRST.into())
            }
        };
        Notice { title, payment, advice }
    }

    /// Renders the page for this problem, with the server's template if it has one.
    pub(super) fn page(&self, template: Option<&str>) -> String {
        let notice = self.notice();
        let status = self.status().as_u16().to_string();
        let parts = [
            ("{name}", self.name()),
            ("{status}", &status),
            ("{title}", notice.title),
            ("{payment}", notice.payment),
            ("{advice}", &notice.advice),
            ("{form}", FORM),
        ];
        let template = template.unwrap_or(PAGE).to_owned();
        parts.iter().fold(template, |page, (part, text)| page.replace(part, text))
    }
}

fn size(bytes: usize) -> String {
    match bytes {
        0..1_000 => format!("{bytes} bytes"),
        1_000..1_000_000 => format!("{} kB", bytes / 1_000),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Checks that the page and the document agree on whether the user may have been charged.
    pub fn agrees_with_the_document(problem: &Problem) {
        let page = problem.page(None);
        let notice = problem.notice();
        for text in [notice.title, notice.payment, &notice.advice] {
            assert!(page.contains(text) && !text.contains(['<', '>', '&', '"', '\n']), "{text}");
        }
        assert!(notice.payment.contains("charge"), "{problem:?}");
        let nothing_happened = problem.detail().contains("Nothing was executed");
        if notice.payment != NOT_THIS_TIME {
            assert_eq!(notice.payment == NOT_CHARGED, nothing_happened, "{problem:?}");
        }
    }

    /// After a payment, a second click during a store outage must not report that nothing was
    /// charged.
    #[test]
    fn page_allows_for_an_earlier_charge_if_the_store_was_not_checked() {
        for problem in [Problem::Unavailable, Problem::Overloaded, Problem::RequestIncomplete] {
            assert_eq!(problem.notice().payment, NOT_THIS_TIME, "{problem:?}");
        }
    }

    /// A repeatable handler can charge and time out, and then fail to reach the bank in its retry.
    #[test]
    fn handler_without_an_effect_allows_for_an_earlier_charge() {
        assert_eq!(Problem::NothingHappened.notice().payment, NOT_THIS_TIME);
        assert!(Problem::NothingHappened.detail().contains("An earlier one"));
    }

    #[test]
    fn custom_template_replaces_the_page() {
        let page = Problem::InProgress.page(Some("<p id={name}>{status}: {title} {other} {title}"));
        let title = "We’re still working on it";
        assert_eq!(page, format!("<p id=in-progress>409: {title} {{other}} {title}"));
    }

    #[test]
    fn sizes_use_decimal_units() {
        assert_eq!(
            [999, 1_000, 1 << 20, 16 << 20].map(size),
            ["999 bytes", "1 kB", "1 MB", "16 MB"]
        );
    }
}
