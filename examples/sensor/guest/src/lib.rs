//! Responds with the temperature of the sensor that the request path names. A plugin serves the import
//! `acme:sensor/thermometer`.

mod imported {
    wit_bindgen::generate!({ path: "../wit", world: "guest" });
}

use imported::acme::sensor::thermometer::{self, Error, Unit};
use serve::{Guest, IncomingRequest, ResponseOutparam};

struct ReadSensor;

impl Guest for ReadSensor {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_default();
        let (status, text) = match thermometer::read(path.trim_matches('/'), Unit::Celsius) {
            Ok(reading) => (200, format!("{} °C\n", reading.degrees.round() as i32)),
            Err(Error::UnknownSensor) => (404, "no such sensor\n".to_owned()),
            Err(Error::Faulty(reason)) => (500, format!("the sensor is faulty: {reason}\n")),
            Err(Error::Unavailable(reason)) => (503, format!("{reason}\n")),
        };
        serve::respond(response_out, status, "text/plain; charset=utf-8", text.as_bytes());
    }
}

serve::export!(ReadSensor);
