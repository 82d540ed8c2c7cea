name: Long run

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
      - name: Install Rust
        run: |
          rustup toolchain install 1.95 --profile minimal
          rustup default 1.95
      - id: list
        name: List the parts
        shell: bash
        run: cargo xtask parts | jq --raw-input --null-input --raw-output '"parts=\([inputs])"' >>"$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The container is that of ci.yml, for the same reasons.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      # The releases' tests and the last release's source come from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - name: Trust the checkout, which belongs to the runner's user
        run: |
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"
      - name: Install the linters and the test runner
        run: |
          rustup component add clippy rustfmt
          cargo install cargo-nextest --locked
      - if: matrix.part == 'fuzz-and-deny'
        run: cargo install cargo-fuzz cargo-deny --locked
      - run: .ci/run all --part "$PART"
        env:
          PART: ${{ matrix.part }}
