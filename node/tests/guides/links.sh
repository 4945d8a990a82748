# shellcheck shell=bash disable=SC2034,SC2154
page docs/internals/LINKS.md
awk '/^```/ { inside = $0 == "```toml" && !blocks++; next } inside' "$repo/docs/internals/LINKS.md" >links.toml
mesh ground rover
for name in ground rover; do
    on "$name"; orbweave down
done
doc 'orbweave up'
on ground; orbweave up -d --links links.toml
eventually is_alive rover
