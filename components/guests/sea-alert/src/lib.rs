//! Detects ships in images. For each image with ships, publishes a short, expedited alert to the topic
//! `$ALERTS` ("alerts" by default). A ship is a target that `sea-watch` would also find, and that is large
//! and bright enough.
//!
//! Images arrive either by `POST /NAME`, which responds with the alert, or as messages whose topic ends with
//! the name: `images.NAME`. An alert is one line of JSON:
//!
//! ```json
//! {"image":"NAME","width":400,"height":300,"count":2,"boxes":[[10,20,3,2],[70,80,2,2]],"tookMs":45}
//! ```
//!
//! Each box gives its first column, first row, width and height. Only the first 32 boxes are listed.

mod messaging {
    wit_bindgen::generate!({
        path: ["../../../wit/deps/messaging.wit", "../../../wit/orbweave/mesh"],
        inline: "package orbweave:sea-alert;
            world alerting {
                import orbweave:mesh/messages@0.1.0;
                export wasmcloud:messaging/handler@0.2.0;
            }",
        world: "orbweave:sea-alert/alerting",
        generate_all,
    });
}

use messaging::orbweave::mesh::messages::{self, Urgency};
use messaging::wasmcloud::messaging::types::BrokerMessage;
use sea_watch_detect::{Report, Settings, Target, detect};
use serve::bindings::wasi::clocks::monotonic_clock;
use serve::{IncomingRequest, Method, ResponseOutparam};
use std::fmt::Write;

/// Maximum size of an encoded image.
const IMAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of boxes in an alert, to keep alerts short.
const BOXES_MAX: usize = 32;
/// False-alarm probability per pixel. About one in a hundred images without ships raises an alarm.
const PFA: f64 = 1e-7;
/// Minimum size (in pixels) and peak brightness (0 to 255) of a ship. Smaller or darker targets may be foam.
const SHIP_MIN: (u32, f32) = (3, 150.0);

struct SeaAlert;

impl serve::Guest for SeaAlert {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let (status, text) = match request.method() {
            Method::Post => match answer(&request) {
                Ok(alert) => (200, alert),
                Err((status, why)) => (status, format!("{why}\n")),
            },
            _ => (405, "POST an image to /NAME\n".to_owned()),
        };
        serve::respond(response_out, status, "application/json", text.as_bytes());
    }
}

impl messaging::exports::wasmcloud::messaging::handler::Guest for SeaAlert {
    fn handle_message(message: BrokerMessage) -> Result<(), String> {
        let name = message.subject.rsplit('.').next().unwrap_or_default();
        match look(name, &message.body) {
            Ok((_, 0)) => Ok(()),
            Ok((alert, _)) => publish(&alert),
            // The image is invalid, so redelivering the message would not help.
            Err(why) => {
                serve::print_error_line(&format!("{name}: {why}"));
                Ok(())
            }
        }
    }
}

fn answer(request: &IncomingRequest) -> Result<String, (u16, String)> {
    let path = request.path_with_query().unwrap_or_default();
    let name = path.split('?').next().unwrap_or_default().trim_matches('/');
    let image = serve::read_body(request, IMAGE_BYTES_MAX).map_err(|error| (400, error.to_string()))?;
    let (alert, count) = look(name, &image).map_err(|why| (400, why))?;
    if count > 0 {
        publish(&alert).map_err(|why| (503, why))?;
    }
    Ok(alert)
}

fn publish(alert: &str) -> Result<(), String> {
    let topic = serve::environment_variable("ALERTS").unwrap_or_else(|| "alerts".to_owned());
    messages::publish(&topic, alert.as_bytes(), Urgency::Expedited, None).map(drop)
}

/// Detects ships in an image, and returns the alert and the number of ships.
fn look(name: &str, image: &[u8]) -> Result<(String, usize), String> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
        return Err(format!("{name:?} names no image: use letters, digits, '-' and '_'"));
    }
    let began = monotonic_clock::now();
    let settings = Settings { pfa: PFA, ..Settings::default() };
    let mut report = detect(image, &settings).map_err(|e| e.to_string())?;
    report.targets.retain(|target| target.pixels >= SHIP_MIN.0 && target.peak >= SHIP_MIN.1);
    let took_ms = monotonic_clock::now().saturating_sub(began) / 1_000_000;
    Ok((alert(name, &report, took_ms), report.targets.len()))
}

fn alert(name: &str, report: &Report, took_ms: u64) -> String {
    let Report { width, height, targets, .. } = report;
    let boxes: Vec<String> = targets.iter().take(BOXES_MAX).map(rectangle).collect();
    let mut alert = String::new();
    let _ = write!(
        alert,
        "{{\"image\":\"{name}\",\"width\":{width},\"height\":{height},\"count\":{},\"boxes\":[{}],\"tookMs\":{took_ms}}}",
        targets.len(),
        boxes.join(",")
    );
    alert
}

fn rectangle(target: &Target) -> String {
    let (width, height) = (target.right - target.left + 1, target.bottom - target.top + 1);
    format!("[{},{},{width},{height}]", target.left, target.top)
}

serve::export!(SeaAlert);
messaging::export!(SeaAlert with_types_in messaging);
