# Builds and checks the wheels, the sdist and the image of a tag such as v0.5.0, and keeps them as artifacts.
# A run that is started by hand publishes nothing. "Release" in CONTRIBUTING.md explains how to enable publishing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions: {}

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: |
          version=$(python3 -c 'import runpy; print(runpy.run_path("timesplit/version.py")["__version__"])')
          if [[ $GITHUB_REF_TYPE == tag && $GITHUB_REF_NAME != "v$version" ]]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but timesplit/version.py has $version. Correct one of them."
            exit 1
          fi

  sdist:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: pip install --constraint .github/release-tools.txt build
      - run: python -m build --sdist
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: package-sdist
          path: dist/*.tar.gz
          if-no-files-found: error

  wheel:
    needs: version
    strategy:
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: pip install --constraint .github/release-tools.txt cibuildwheel
      - name: Build, audit and test the wheel, as pyproject.toml specifies
        run: cibuildwheel --output-dir dist
      # CI runs only on x86-64, and the kernel has other code for ARM64. Each line lists the mismatches of one seed.
      - name: Compare the wheel's kernel with its Python twin
        run: |
          wheel=$(echo dist/*.whl)
          pip install --constraint constraints.txt "${wheel}[registry]" pytest
          unzip -j "$wheel" timesplit/store/_kernel.abi3.so -d store
          python -m tests.fuzz.worker store/_kernel.abi3.so 0 inf 20 | tee mismatches.jsonl
          jq --slurp --exit-status 'length == 20 and all(.[2] == [])' mismatches.jsonl
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: package-wheel-${{ matrix.arch }}
          path: dist/*.whl
          if-no-files-found: error

  image:
    needs: version
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    permissions:
      contents: read
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build the image
        run: >-
          docker build --file docker/Dockerfile --tag "timesplit:$ARCH"
          --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          --label "org.opencontainers.image.revision=$GITHUB_SHA" .
      - name: Check that the image uses the C kernel
        run: docker run --rm --interactive --entrypoint python3 "timesplit:$ARCH" -I - < .github/check_kernel.py
      - run: docker save --output "timesplit-$ARCH.tar" "timesplit:$ARCH"
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: image-${{ matrix.arch }}
          path: timesplit-${{ matrix.arch }}.tar
          if-no-files-found: error

  # The two jobs that may publish wait for every build, and run none of the repository's code.
  publish-package:
    if: github.event_name == 'push' && vars.PUBLISH_PACKAGE == 'true'
    needs: [sdist, wheel, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write # PyPI's trusted publishing accepts this job's identity instead of a stored token.
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: package-*
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@dc37677b2e1c63e2034f94d8a5b11f265b73ba33 # v1.14.2

  publish-image:
    if: github.event_name == 'push' && vars.PUBLISH_IMAGE == 'true'
    needs: [sdist, wheel, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: ghcr
    permissions:
      packages: write # This lets the job's token push to the repository's container registry.
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: image-*
          merge-multiple: true
      - name: Push both images, and one tag that covers them
        env:
          TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          for arch in amd64 arm64; do
            docker load --input "timesplit-$arch.tar"
            docker tag "timesplit:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
