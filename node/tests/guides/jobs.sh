# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/JOBS.md
mesh a
for name in hash convert sweep; do
    cp "$dist/hash-input.wasm" "$name.wasm"
done
mkdir photos
echo one >photos/1.raw
echo two >photos/2.raw
printf 'one\ntwo\nthree\n' >urls.txt
doc 'orbweave job run hash'
expect 2 grep -c . output
doc 'orbweave job run convert'
expect 3 grep -c . output
placeholders[--fast]='env ORBWEAVE_TASK'
doc 'orbweave job run sweep'
expect 10000 grep -c . output
cp "$repo/components/toolchains/dist/c-files.wasm" render.wasm
placeholders['--output-dir /out']='--output-dir /out -- put /out/frame.txt pixels'
doc 'orbweave job run render'
expect pixels cat frames/99/frame.txt
doc 'orbweave job files frames  ' frame.txt
doc 'orbweave job files frames --task'
expect pixels cat again/7/frame.txt
