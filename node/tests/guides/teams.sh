# shellcheck shell=bash disable=SC2034,SC2154
page docs/secure/TEAMS.md
mesh a
doc 'orbweave namespace set'
doc 'orbweave quota set'
doc 'orbweave invite ada'
placeholders[INVITATION]=$(cat "$work/output")
placeholders[MESHID]=$(orbweave status -o json | grep '"mesh"' | grep -oE '[0-9a-f]{64}')

on laptop
cat >api.yaml <<END
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata: { name: api }
$(sed -n '/^spec:/,/routes:/p' "$repo/docs/secure/TEAMS.md")
  component: $dist/hello-http.wasm
  version: 1.0.0
END
doc 'orbweave accept'
doc 'orbweave deploy'
doc 'orbweave get' shop--api
doc 'orbweave logs'
doc 'orbweave invite ci'
doc 'ORBWEAVE_CREDENTIALS'
doc 'orbweave access ls' deployer
doc 'orbweave access renew'
doc 'orbweave access rm'
doc 'orbweave audit --since' 'access rm'
doc 'orbweave rollout history' 'scale by ci'
doc 'orbweave audit -o'
doc 'orbweave audit --verify' shop--api
