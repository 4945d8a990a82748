# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/COMPOSITION.md
mesh a
orbweave deploy -f "$repo/examples/composed.yaml" --wait
# The same component, with a custom section that changes its hash.
{ cat "$dist/hide-dotfiles.wasm" && printf '\0\2\1x'; } >fixed.wasm
doc 'orbweave part ls' composed
doc 'orbweave part update'
expect 1.0.1 orbweave part ls hide-dotfiles
expect Ada request composed /Ada
