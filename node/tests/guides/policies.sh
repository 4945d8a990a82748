# shellcheck shell=bash disable=SC2034,SC2154
page docs/secure/POLICIES.md
mesh a
sed -n '/^package/,/^}/p' "$repo/docs/secure/POLICIES.md" >limits.rego
deploy_store large '{ keyvalue: { default: memory } }, resources: { memory: 300Mi }'
doc 'orbweave policy set' deny_memory
doc 'orbweave policy set'
orbweave delete large
doc 'orbweave policy set'
doc 'orbweave policy ls' limits
doc 'orbweave policy rm'
