# shellcheck shell=bash disable=SC2034,SC2154
page README.md
# `.ci/run` runs these two.
omit 'cargo run -- demo'
omit 'cargo test'

cd "$repo" || exit
placeholders[/tmp/]=$work/
on laptop
for prefix in 'export PATH' 'orbweave init' 'orbweave up' ticket= 'orbweave --dir /tmp/b' 'orbweave --dir /tmp/c'; do
    doc "$prefix"
done
doc 'orbweave deploy'
doc curl "hello from the mesh"
doc 'orbweave ui' http://
doc 'orbweave ps' hello
doc 'orbweave why' hello/1
doc 'orbweave drain'
doc 'orbweave job run'
doc 'for n in'

unset ORBWEAVE_DIR
placeholders["advertise 198.51.100.1"]="advertise 198.51.100.2"
on first
doc 'orbweave init'
doc 'orbweave up'
doc 'orbweave ticket create' ow1
ticket=$(<"$work/output")
on second
orbweave join "$ticket" --name second -d
eventually is_alive first
