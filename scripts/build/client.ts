// Bundles the client into agent-client.mjs, which the user's own Node.js runs on any system, and
// rejects a client that depends on native code or on Linux.

import { readFileSync } from 'node:fs'
import { type BuildOptions, build, type Metafile, type Plugin } from 'esbuild'

const entry = 'agent/npm/agent-client.mjs'

/** Matches the files through which Skep loads native code. */
const nativeFile = /^net\/native\/ffi\.ts$|\.node$/

/** Matches text that works only on Linux, or only with a POSIX shell. */
const linuxText = /["'`](?:\/(?:proc|sys)\/|\/bin\/|sh["'`]|node:ffi)|\bprocess\.get[ug]id\(/

/**
 * Matches the methods that tsconfig.json allows and the oldest supported Node.js lacks. The client adds
 * only those that core/base/base64.ts calls.
 */
const newMethod = /\.(?:to|from|setFrom)(?:Base64|Hex)\(/

/** The files that may match `linuxText`, with the reasons. */
const mayNameLinux: Readonly<Record<string, string>> = {
  'agent/base/child.ts': 'only the daemon calls these functions',
  'agent/web-ui/server/local-browser.ts': 'hasBrowser is false on other systems',
  'agent/client/run-client.ts': 'it runs stty only outside Windows',
  'agent/containers/images/spool.ts': 'agent/local/temporary-file.ts uses it only on Linux',
}

/**
 * Returns the text of the client. `assets` maps the name of each embedded file to its path. Throws
 * if the client is not portable.
 */
export async function bundleClient(
  options: BuildOptions,
  assets: Readonly<Record<string, string>>,
): Promise<string> {
  const { metafile, outputFiles } = await build({
    entryPoints: [entry],
    ...options,
    // Built-in modules are loaded with require(), so that an old Node.js, which lacks some of their
    // exports, gets as far as the version check.
    format: 'cjs',
    target: 'node16',
    banner: {
      js: "import { createRequire } from 'node:module'\nconst require = createRequire(import.meta.url);",
    },
    // `portabilityFaults` needs the comments that name each file.
    minifyWhitespace: false,
    plugins: [embedding(assets)],
    metafile: true,
    write: false,
  })
  const text = outputFiles.map((file) => file.text).join('')
  const faults = portabilityFaults(metafile, text)
  if (faults.length === 0) return text
  throw new Error(`build: the client must run without Linux and native code:\n${faults.join('\n')}`)
}

function portabilityFaults({ inputs }: Metafile, text: string): readonly string[] {
  const faults = Object.entries(inputs).flatMap(([file, { imports }]) =>
    imports.flatMap(({ path }) => (nativeFile.test(path) ? `${file} imports ${path}` : [])),
  )
  // The bundle is searched instead of the sources, because it has only the functions that are used.
  // Paths in core are those of nodes, because core has no I/O.
  for (const section of text.split(/^\/\/ (?=\S+\.[cm]?[jt]s$)/m)) {
    const file = section.slice(0, section.indexOf('\n'))
    if (newMethod.test(section) && file !== 'core/base/base64.ts') {
      faults.push(`${file} calls a method of Uint8Array that Node.js 22 lacks`)
    }
    const found = linuxText.exec(section)?.[0]
    if (found !== undefined && !file.startsWith('core/') && !(file in mayNameLinux)) {
      faults.push(`${file} uses ${found}; see mayNameLinux in scripts/build/client.ts`)
    }
  }
  return faults
}

/** Offers the assets as node:sea does in the executable, and omits the loader for TypeScript. */
function embedding(assets: Readonly<Record<string, string>>): Plugin {
  const rows = Object.entries(assets).map(([name, path]) => [name, readFileSync(path, 'base64')])
  const contents = `const assets = ${JSON.stringify(Object.fromEntries(rows))}
    export const isSea = () => true
    export const getRawAsset = (name) => Buffer.from(assets[name], 'base64')
    export const getAsset = (name, encoding) => getRawAsset(name).toString(encoding)`
  return {
    name: 'embedding',
    setup: ({ onLoad, onResolve }) => {
      onResolve({ filter: /^node:sea$/ }, () => ({ path: 'assets.js', namespace: 'embedded' }))
      onLoad({ filter: /^assets\.js$/, namespace: 'embedded' }, () => ({ contents }))
      onLoad({ filter: /\/strip-types\.mjs$/ }, () => ({ contents: '' }))
    },
  }
}
