# Sensors at every site publish to the site's MQTT broker, and the cloud receives their readings in order.
# docs/operate/SITES.md explains it.
apiVersion: orbweave.dev/v1alpha1
kind: Application
metadata: { name: readings }
spec:
  components:
    # Takes the readings from the broker, and keeps them on the site's disks until the cloud has them.
    bridge:
      component: builtin:mqtt
      version: 1.0.0
      perSite: true
      placement: { requires: [tier=site] }
      mqtt:
        broker: mqtt://192.168.1.10 # the address of the broker in each site's own network
        in:
          - { from: plant/+/alarm, to: readings.alarm.* }
          - { from: plant/+/temperature, to: readings.temperature.* }
      messages:
        publish:
          - { topic: readings.alarm.*, priority: expedited }
          - { topic: readings.temperature.*, lifetime: 60d, priority: bulk, whenFull: drop-oldest }
    # Logs each reading with its sequence number, in the cloud.
    archive:
      component: ../components/dist/print-sequence.wasm
      version: 1.0.0
      placement: { requires: [tier=cloud] }
      messages:
        subscribe: ["readings.>"]
        ordered: true
