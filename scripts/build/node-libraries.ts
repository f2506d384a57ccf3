// Lists the libraries inside Node's executable, for the licence notices and the bill of materials.
//
// `process.versions` names most of them, and the build fails if it has a name without a row. The others were
// found among the symbols of Node's executable (`nm -C`), so compare them again after an upgrade of Node.

export interface NodeLibrary {
  readonly name: string
  /** Absent if Node does not report it. */
  readonly version?: string
  /** An SPDX expression. */
  readonly license: string
  /** The copyright holders. Present if Node's own licence file lacks the notice. */
  readonly holders?: string
}

type Row = readonly [name: string, license: string, holders?: string]

/** The keys of `process.versions` that name no library. */
const interfaces = ['node', 'modules', 'napi']

/** By their keys in `process.versions`. */
const reported: Readonly<Record<string, Row>> = {
  acorn: ['Acorn', 'MIT'],
  ada: ['ada', 'MIT'],
  amaro: ['amaro', 'MIT AND Apache-2.0'],
  ares: ['c-ares', 'MIT'],
  brotli: ['brotli', 'MIT'],
  cldr: ['CLDR', 'Unicode-3.0'],
  icu: ['ICU', 'Unicode-3.0'],
  libffi: ['libffi', 'MIT', '1996-2026 Anthony Green, Red Hat, Inc and others'],
  lief: ['LIEF', 'Apache-2.0'],
  llhttp: ['llhttp', 'MIT'],
  merve: ['merve', 'MIT'],
  nbytes: ['nbytes', 'MIT', '2024 Node.js'],
  ncrypto: ['ncrypto', 'MIT', 'Node.js'],
  nghttp2: ['nghttp2', 'MIT'],
  nghttp3: ['nghttp3', 'MIT'],
  ngtcp2: ['ngtcp2', 'MIT'],
  openssl: ['OpenSSL', 'Apache-2.0'],
  simdjson: ['simdjson', 'Apache-2.0'],
  simdutf: ['simdutf', 'MIT'],
  sqlite: ['SQLite', 'blessing'],
  tz: ['tzdata', 'LicenseRef-public-domain'],
  undici: ['undici', 'MIT'],
  unicode: ['Unicode Character Database', 'Unicode-3.0'],
  uv: ['libuv', 'MIT'],
  uvwasi: ['uvwasi', 'MIT'],
  v8: ['V8', 'BSD-3-Clause'],
  zlib: ['zlib', 'Zlib'],
  zstd: ['zstd', 'BSD-3-Clause'],
}

/** Most of these are parts of V8 or LIEF. */
const unreported: readonly Row[] = [
  ['Abseil', 'Apache-2.0', 'Google Inc. and the Abseil Authors'],
  ['Dragonbox', 'Apache-2.0 OR BSL-1.0', 'Junekey Jeon'],
  ['fast_float', 'Apache-2.0 OR MIT OR BSL-1.0', 'the fast_float authors'],
  ['fmt', 'MIT', 'Victor Zverovich and contributors'],
  ['FP16', 'MIT', 'Facebook Inc., Georgia Institute of Technology and Google LLC'],
  ['HdrHistogram_c', 'CC0-1.0 OR BSD-2-Clause'],
  ['ICU4X', 'Unicode-3.0'],
  ['Mbed TLS', 'Apache-2.0', 'the Mbed TLS Contributors'],
  ['Rust standard library', 'Apache-2.0 OR MIT', 'the Rust Project Developers'],
  ['spdlog', 'MIT', 'Gabi Melman'],
  ['temporal_rs', 'Apache-2.0 OR MIT', 'boa-dev'],
]

/** Throws if Node reports an unknown library. An empty version means that Node was built without the library. */
export function nodeLibraries(
  versions: Readonly<Record<string, string | undefined>> = process.versions,
): readonly NodeLibrary[] {
  const known = Object.entries(versions).flatMap(([key, version]) => {
    if (interfaces.includes(key) || !version) return []
    const row = reported[key]
    if (row !== undefined) return { ...libraryOf(row), version }
    throw new Error(
      `build: Node contains the library ${key}, whose licence is unknown; add it to scripts/build/node-libraries.ts`,
    )
  })
  return [...known, ...unreported.map(libraryOf)]
}

function libraryOf([name, license, holders]: Row): NodeLibrary {
  return { name, license, ...(holders !== undefined && { holders }) }
}
