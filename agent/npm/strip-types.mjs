// Lets Node run TypeScript that npm has installed: it strips types itself, but not below a folder that is
// called node_modules. Loaded before the agent, in its worker threads, too.

import { existsSync, readFileSync } from 'node:fs'
import { registerHooks, stripTypeScriptTypes } from 'node:module'
import { fileURLToPath } from 'node:url'

const root = new URL('../../', import.meta.url)

// What the build writes into the executable (agent/base/version.ts).
globalThis.SKEP_VERSION = JSON.parse(readFileSync(new URL('package.json', root), 'utf8')).version
// Only the package of `make release` records its commit.
const commitFile = new URL('dist/commit', root)
globalThis.SKEP_COMMIT = existsSync(commitFile) ? readFileSync(commitFile, 'utf8') : 'npm'

registerHooks({
  load: (url, context, next) => {
    if (!url.startsWith(root.href) || !url.endsWith('.ts')) return next(url, context)
    const source = stripTypeScriptTypes(readFileSync(fileURLToPath(url), 'utf8'))
    return { format: 'module', source, shortCircuit: true }
  },
})
