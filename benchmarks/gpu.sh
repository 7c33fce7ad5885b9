#!/usr/bin/env bash
# All that needs a GPU, within 45 minutes, also on a machine without a network: benchmarks/gpu.sh run [OUT_DIR]
#
# Renders a small dataset of cheetah-run, makes masks by tracking and by distillation, and for each of the five methods
# measures the speed at the paper's size and trains all stages on a short schedule. RAFT and DINOv2 have random weights,
# so of LAOF and LAPO-Slots only speed and memory mean anything. OUT_DIR (runs/gpu) gets a log, the records and figures.
# A step that fails is noted, the others go on, and the exit code is 1.
#
# .gpu_bundle/ may hold what the machine lacks: packages (*.tgz), gl/ (OpenGL's dispatch libraries), DAVIS/, experts/,
# and SAM's model.safetensors. Without it the project must be installed, backgrounds are synthetic and SAM is downloaded.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
[ "${1:-}" = run ] || { echo "usage: benchmarks/gpu.sh run [OUT_DIR]" >&2; exit 1; }
out=$(realpath -m "${2:-runs/gpu}") bundle=.gpu_bundle work=$(mktemp -d) python=${PYTHON:-python3}
trap 'rm -rf "$work"' EXIT
mkdir -p "$out"
export PYTHONPATH=$PWD MUJOCO_GL=${MUJOCO_GL:-egl}

data=(--backgrounds synthetic --expert student) clips=()
if [ -d "$bundle" ]; then
    mkdir "$work/packages"
    for packages in "$bundle"/*.tgz; do tar xzf "$packages" -C "$work/packages"; done
    export PYTHONPATH=$PYTHONPATH:$work/packages
    if ! ldconfig -p | grep -q 'libEGL\.so\.1'; then
        cp -r "$bundle/gl" "$work/gl"
        ldconfig "$work/gl" || true # as root; others need the next line
        export LD_LIBRARY_PATH=$work/gl${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}
    fi
    data=(--davis-dir "$bundle/DAVIS" --expert-dir "$bundle/experts") clips=(--clips-dir "$bundle/DAVIS")
fi

sam=()
if [ -f "$bundle/model.safetensors" ]; then sam=(--checkpoint "$bundle/model.safetensors"); fi

failed=0
# step NAME SECONDS COMMAND...
step() {
    local name=$1 limit=$2 start=$SECONDS status=0
    shift 2
    timeout --kill-after=10 "$limit" "$@" >>"$out/log" 2>&1 || status=$?
    echo "$name: exit code $status after $((SECONDS - start)) s" | tee -a "$out/steps"
    [ "$status" = 0 ] || failed=1
}

"$python" -c 'from common.device import describe, get_device; print(describe(get_device("cuda")))' | tee -a "$out/steps"

render=("$python" make_dataset.py --renders distractor "${data[@]}")
step data 100 "${render[@]}" --data-dir "$work/data" \
    --train-transitions 40000 --test-transitions 4000 --shard-transitions 2000 --episode-length 500
# Tracking every frame is slow, so it gets a smaller dataset.
step data_small 60 "${render[@]}" --data-dir "$work/small" \
    --train-transitions 800 --test-transitions 800 --episode-length 100
step masks_tracked 150 "$python" make_masks.py --data-dir "$work/small" --name tracked "${sam[@]}"
step masks_distilled 240 "$python" make_masks.py --data-dir "$work/data" --name distilled --distill "${sam[@]}"
cp "$work"/small/*/tracked*.{json,png} "$work"/data/*/distilled*.{json,png} "$out" || failed=1

step raft 60 "$python" -c 'import sys, torch, torchvision
torch.save(torchvision.models.optical_flow.raft_large().state_dict(), sys.argv[1])' "$work/raft.pth"

for method in masklam lapo laom_labels laof lapo_slots; do
    case $method in
    laom_labels) flags=(--lam-labels 10000) ;;
    laof) flags=(--raft-checkpoint "$work/raft.pth") ;;
    lapo_slots) flags=(--lam-labels 2000 --slots-updates 30 --dino-weights random) ;;
    *) flags=() ;;
    esac
    case $method in
    masklam | lapo) limit=120 updates=500 ;;
    *) limit=240 updates=60 ;;
    esac
    step "speed_$method" "$limit" "$python" -m benchmarks.speed --data-dir "$work/data" --methods "$method" \
        --updates "$updates" --out "$out/speed_$method.json" "${flags[@]}"
    step "$method" "$limit" "$python" "$method.py" --data-dir "$work/data" --runs-dir "$out" --variant gpu \
        --num-labels 10000 --lam-updates "$updates" --policy-updates "$updates" --decoder-updates 1000 \
        --probe-size 1000 --eval-episodes 20 --eval-steps 300 --capture-video "${clips[@]}" "${flags[@]}"
done
exit "$failed"
