# Runs each step of the verification with new seeds. The artifacts have the records, the output and the pages of failures.
name: deep
on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "steps=$(.ci/deep list)" >>"$GITHUB_OUTPUT"
  step:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-latest
    # The steps with real nodes need FUSE, loop devices and namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global safe.directory "$PWD" && rustup component add clippy
      - run: apt-get update && apt-get install -y python3-venv
      - run: .ci/deep ${{ matrix.step }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.step }}
          include-hidden-files: true
          path: |
            .ci/records/${{ matrix.step }}.json
            target/deep
            target/*sim/*.html
            target/*sim/*.schedule
