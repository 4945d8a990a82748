# shellcheck shell=bash disable=SC2034,SC2154
page docs/operate/SITES.md
ln -s "$repo/examples" "$repo/components" .
factory=(factory1 factory2 factory3)
# After an outage, nodes dial each other once a minute, and must then renew their certificates.
patience=150

# plug BRIDGE MACHINE…: connects machines to a network.
plug() {
    local name port
    for name in "${@:2}"; do
        port=$(ip -n "$name" -o link show eth0 | sed 's/^[^@]*@if\([0-9]*\):.*/\1/')
        ip link set "$(ip -o link show | sed -n "s/^$port: \([^@]*\)@.*/\1/p")" master "$1"
    done
}

power_off() {
    local name
    for name; do
        ip netns pids "$name" | xargs kill -KILL || true
        eventually is_off "$name"
    done
}

is_off() {
    [ -z "$(ip netns pids "$1")" ] && flock --nonblock "$work/$1/orbweave/lock" true
}

power_on() {
    local name
    for name; do
        on "$name"
        orbweave up -d
    done
}

sell() {
    eventually request till "/$1" -X PUT -d coffee
}

has_price() {
    eventually expect "$1" request prices /coffee
}

# has_sales ZONE SALE…: the cloud's mirror has exactly these sales.
has_sales() {
    [ "$(orbweave store keys "shop-till-at-$1@mirror" | xargs)" = "${*:2}" ]
}

on cloud
doc 'orbweave init'
doc 'orbweave up'
doc 'orbweave ticket' ow1
ticket=$(<"$work/output")
placeholders[ow1…]=$ticket
on ship; doc 'orbweave join'
on factory1; doc 'orbweave join'
for name in factory2 factory3; do
    on "$name"
    orbweave join "$ticket" -d --zone factory --label tier=site
    eventually is_alive factory1
done
on cloud
eventually expect factory orbweave sites
doc 'orbweave plan' 'the mirror of shared:prices'
doc 'orbweave deploy' '2 replicas in each site'
doc "curl -H 'Host: office"
on ship
has_price 2.50
doc "curl -H 'Host: prices" 2.50
doc "curl -H 'Host: till"
expect 'the zone cloud' curl --no-fail --retry 0 -H 'Host: prices.mesh' -X PUT -d 0 localhost:8080/coffee
on factory2
has_price 2.50
sell sale-2
on cloud
eventually has_sales ship /sale-1
eventually has_sales factory /sale-2
eventually expect 'shop-till 1.0.0' orbweave sites
doc 'orbweave sites' 'shop-till 1.0.0'
doc 'orbweave store keys' /sale-1
expect coffee request shop-till-at-ship /sale-1
expect 503 curl --no-fail --retry 0 -w '%{http_code}' -H 'Host: till.mesh' localhost:8080/sale-1

cp "$dist/hash-input.wasm" report.wasm
doc 'orbweave schedule' 'in each site'
doc 'orbweave plan' 'the broker mqtt://192.168.1.10:1883'
doc 'orbweave grant' 'to the zone factory'
on factory1
eventually expect 'site key admits' orbweave doctor
eventually expect factory orbweave schedule ls
orbweave down
cp factory.key "$work/factory1/orbweave/admission.key"
power_on factory1
eventually is_alive factory2
for name in "${factory[@]}"; do
    on "$name"
    has_price 2.50
    eventually expect 3/3 orbweave store ls
done
# On a busy machine, warnings come and go.
take_line 'orbweave doctor'
eventually eval "$line" >"$work/output"
expect 'the zone factory works without a time limit' cat "$work/output"

echo "Both sites are cut off, and start again after 200 days, the factory without one node."
ip link add sea up type bridge
ip link add plant up type bridge
plug sea ship
plug plant "${factory[@]}"
on cloud
request office /coffee -X PUT -d 3.10
power_off cloud ship "${factory[@]}"
days=200
power_on cloud ship factory1 factory2
on ship; has_price 2.50; sell sale-3
on factory2; has_price 2.50; sell sale-4

echo "The factory admits a new machine by itself."
on factory1
ticket=$(orbweave ticket create)
on factory4
plug plant factory4
if orbweave join "$ticket" -d --zone ship --label tier=site 2>refusal; then exit 1; fi
expect 'up -d --zone factory' cat refusal
orbweave up -d --zone factory --label tier=site
has_price 2.50
sell sale-5

echo "After 400 days, the links return."
power_off cloud ship factory1 factory2 factory4
days=400
power_on cloud ship factory1 factory2 factory4
on ship; has_price 2.50; sell sale-6
on factory4; has_price 2.50; sell sale-7
on cloud
eventually expect 'd ago' orbweave sites
plug lan ship factory1 factory2 factory4
eventually has_sales ship /sale-1 /sale-3 /sale-6
eventually has_sales factory /sale-2 /sale-4 /sale-5 /sale-7
for name in ship factory1 factory2 factory4; do
    on "$name"
    has_price 3.10
done

echo "The ship's disk is destroyed, and a new machine continues from the mirror."
power_off ship
rm -r "$work/ship"
on cloud
ticket=$(orbweave ticket create)
on ship2
orbweave join "$ticket" -d --zone ship --label tier=site
on cloud
eventually expect '"unavailable"' orbweave voters shop-till-at-ship -o json
eventually expect ship2 curl --unix-socket "$work/cloud/orbweave/admin.sock" localhost/v1/nodes/everywhere
doc 'orbweave store restore' 'Restored shop-till-at-ship'
on ship2
has_price 3.10
eventually expect coffee request till /sale-6
sell sale-8
on cloud
eventually has_sales ship /sale-1 /sale-3 /sale-6 /sale-8
