// Checks that the sources follow the architecture rules: imports run one way, each external
// dependency is used only by the listed files, and core is pure. It also tests each rule against a
// deliberate violation.

import { join } from 'node:path'
import t from 'tap'
import { readSources, tidy } from '../scripts/test/tidy.ts'

const root = join(import.meta.dirname, '..')

t.test('the sources break no rule', async (t) => {
  const sources = readSources(root)
  // Without the daemon, which imports all components, the check for unused files does not apply.
  const isJoined = sources.has('agent/daemon/daemon.ts')
  const findings = tidy(sources).filter((line) => isJoined || !line.endsWith(': never imported'))
  t.same(findings, [])
})

/** Returns a small repository in which an entry file imports all the given files. */
function repositoryOf(files: Readonly<Record<string, string>>): ReadonlyMap<string, string> {
  const imports = Object.keys(files).map((path) => `import '../${path}'\n`)
  const entry = ['scripts/entry.ts', `// Reaches all of them.\n${imports.join('')}`] as const
  return new Map([entry, ...Object.entries(files)])
}

t.test('a command cannot write around the filter for control characters', async (t) => {
  for (const code of ['io.stdout.writeVerbatim(name)', 'process.stderr.write(name)']) {
    const findings = tidy(repositoryOf({ 'agent/cli/x.ts': `// X.\n${code}\n` }))
    t.match(findings, [/^agent\/cli\/x.ts:2: .* is allowed only in /])
  }
})

const planted = [
  {
    name: 'a worker that imports the manager',
    files: {
      'agent/worker/x.ts': "// X.\nimport type { Y } from '../manager/y.ts'\n",
      'agent/manager/y.ts': '// Y.\n',
    },
    want: 'agent/worker/x.ts:2: agent/worker may not import agent/manager',
  },
  {
    name: 'a pattern that matches every list',
    files: { 'test/x.ts': '// X.\nt.match(f(a, []), { b: [] })\n' },
    want: 'test/x.ts:2: [] matches every list; use { length: 0 } or t.strictSame',
  },
  {
    name: 'a pattern that matches a longer state',
    files: {
      'test/x.ts': "// X.\nt.match(f({ state: 'a' }), [{ name: 'b', State: 'new' }], 'c')\n",
    },
    want: "test/x.ts:2: 'new' also matches a longer state; use t.has, t.equal or /^new$/",
  },
  {
    name: 'a pattern that matches the opposite state',
    files: { 'test/x.ts': "// X.\nt.has(a, { state: 'paused' })\nt.match(line, 'healthy')\n" },
    want: "test/x.ts:3: 'healthy' also matches a longer state; use t.has, t.equal or /^healthy$/",
  },
  {
    name: 'fields that are grouped in a spread',
    files: { 'core/base/x.ts': '// X.\nconst x = { ...{ a, b }, c }\n' },
    want: 'core/base/x.ts:2: ...{: write the fields one by one: the compiler does not check a spread for excess properties',
  },
  {
    name: 'a call of globalThis.gc, which would silently do nothing',
    files: { 'test/x.ts': '// X.\nglobalThis.gc?.()\n' },
    want: 'test/x.ts:2: globalThis.gc: gc is not exposed; use collectGarbage',
  },
  {
    name: 'a top-level pattern with a Unicode class, which slows every start',
    files: { 'core/base/x.ts': '// X.\nconst word = /\\p{L}+/u\n' },
    want: 'core/base/x.ts:2: const word = /\\p{: a Unicode class adds a millisecond to every start; move the pattern into its function',
  },
  {
    name: 'HTML that the web UI builds from a string',
    files: { 'agent/web-ui/browser/x.ts': "// X.\nh('p', { 'innerHTML': name })\n" },
    want: 'agent/web-ui/browser/x.ts:2: innerHTML: do not build HTML from strings; use h()',
  },
  {
    name: 'an import of net in core',
    files: {
      'core/raft/log.ts': "// Log.\nimport { x } from '../../net/wire/codec.ts'\n",
      'net/wire/codec.ts': '// Codec.\n',
    },
    want: 'core/raft/log.ts:2: core/raft may not import net/wire',
  },
  {
    name: 'a forbidden type-only import that spans several lines',
    files: {
      'agent/cli/x.ts': "// X.\nimport type {\n  A,\n  B,\n} from '../api/server.ts'\n",
      'agent/api/server.ts': '// Server.\n',
    },
    want: 'agent/cli/x.ts:2: agent/cli may not import agent/api',
  },
  {
    name: 'a dynamic import that the import table forbids',
    files: {
      'net/dns/x.ts': "// X.\nexport const f = () => import('../overlay/tap.ts')\n",
      'net/overlay/tap.ts': '// Tap.\n',
    },
    want: 'net/dns/x.ts:2: net/dns may not import net/overlay',
  },
  {
    name: 'a directory that is not in the import table',
    files: { 'net/misc/x.ts': "// X.\nimport './y.ts'\n", 'net/misc/y.ts': '// Y.\n' },
    want: 'net/misc/x.ts:2: net/misc has no row in the import table',
  },
  {
    name: 'a package that is imported by the wrong file',
    files: { 'net/wire/mux.ts': "// Mux.\nimport { pack } from 'msgpackr'\n" },
    want: 'net/wire/mux.ts:2: msgpackr may be imported only by net/wire/codec.ts',
  },
  {
    name: 'a package that is not in the table of modules',
    files: { 'agent/base/x.ts': "// X.\nimport pad from 'left-pad'\n" },
    want: 'agent/base/x.ts:2: left-pad is not in the table of modules; list the file that may import it',
  },
  {
    name: 'a dynamic import of node:ffi in the wrong file',
    files: { 'net/linux/tap.ts': "// Tap.\nconst ffi = await import('node:ffi')\n" },
    want: 'net/linux/tap.ts:2: node:ffi may be imported only by net/native/ffi.ts',
  },
  {
    name: 'getBuiltinModule of node:ffi in the wrong file',
    files: { 'net/linux/tap.ts': "// Tap.\nconst ffi = process.getBuiltinModule('node:ffi')\n" },
    want: 'net/linux/tap.ts:2: node:ffi may be imported only by net/native/ffi.ts',
  },
  {
    name: 'an import of node:net sockets in the wrong file',
    files: {
      'agent/node/x.ts':
        "// X.\nimport type { Socket } from 'node:net'\nimport { isIP } from 'node:net'\nimport {\n  connect,\n  isIP,\n} from 'node:net'\n",
    },
    want: 'agent/node/x.ts:4: node:net may be imported only by net/linux/sockets/tcp-socket.ts',
  },
  {
    name: 'a dynamic import of node:net in the wrong file',
    files: { 'net/dns/x.ts': "// X.\nconst net = await import('node:net')\n" },
    want: 'net/dns/x.ts:2: node:net may be imported only by net/linux/sockets/tcp-socket.ts',
  },
  {
    name: 'an import of node:dgram in the wrong file',
    files: { 'agent/node/x.ts': "// X.\nimport { createSocket } from 'node:dgram'\n" },
    want: 'agent/node/x.ts:2: node:dgram may be imported only by net/linux/sockets/datagram-socket.ts',
  },
  {
    name: 'a call of Date.now in the wrong file',
    files: { 'net/cluster/peers.ts': '// Peers.\nconst at = Date.now()\n' },
    want: 'net/cluster/peers.ts:2: Date.now: reading the date is allowed only in agent/base/clock.ts, agent/web-ui/browser/page.ts, net/web/local-responses.ts',
  },
  {
    name: 'a timer in the wrong directory',
    files: { 'agent/node/x.ts': '// X.\nsetTimeout(f, 5)\n' },
    want:
      'agent/node/x.ts:2: setTimeout: a timer is allowed only in agent/base/clock.ts, net/, ' +
      'agent/api/, agent/containers/, agent/cli/, agent/web-ui/browser/, agent/web-ui/server/',
  },
  {
    name: 'an end-to-end test that sets its own time limit',
    files: { 'test/e2e/x.test.ts': '// X.\nt.setTimeout(5)\n' },
    want: 'test/e2e/x.test.ts:2: t.setTimeout(: the runner limits the time of a file, and a lower limit fails on a slow machine',
  },
  {
    name: 'an import of node:crypto in the wrong file',
    files: { 'net/cluster/x.ts': "// X.\nimport { randomBytes } from 'node:crypto'\n" },
    want:
      'net/cluster/x.ts:2: node:crypto may be imported only by ' +
      'agent/base/clock.ts, net/secure/crypto.ts, agent/upgrade/files/blocks.ts, agent/cli/stacks/resolve/version-digest.ts, agent/cli/swarm/swarm-ca.ts, agent/volume/restic/keys.ts, agent/base/sha256.ts',
  },
  {
    name: 'a call of console.log',
    files: { 'agent/node/x.ts': "// X.\nconsole.log('here')\n" },
    want: 'agent/node/x.ts:2: console.log: the console is not allowed; use the logger',
  },
  ...[
    ['/^waits for (\\S+)/.exec(error)', '/^waits for'],
    ["error.startsWith('no suitable node')", "With('no suitable node"],
  ].map(([code, match]) => ({
    name: `a second parser of a task's error, such as ${code}`,
    files: { 'core/base/x.ts': `// X.\nconst x = ${code}\n` },
    want: `core/base/x.ts:2: ${match}: parsing a task's error is allowed only in core/object/task-wait.ts, ...`,
  })),
  ...['/^(\\d+)([dwy])$/', '/(\\d+)(ms|h|m|s)/', '/^(\\d+)d/', '{ h: 3_600_000, m: 60_000 }'].map(
    (code, at) => ({
      name: `a second parser of durations, such as ${code}`,
      files: { 'core/base/x.ts': `// X.\nconst x = ${code}\n` },
      want: `core/base/x.ts:2: ${['[dwy])', '(ms|h|m|s)', '\\d+)d/', 'h: 3_600_000, m: 6'][at]}: parsing a duration without readDuration is allowed only in core/base/time.ts, ...`,
    }),
  ),
  {
    name: 'raw error text that bypasses reasonOf',
    files: { 'agent/node/x.ts': "// X.\nlog('warn', 'x.failed', { reason: String(error) })\n" },
    want: 'agent/node/x.ts:2: String(error): raw error text is allowed only in core/base/error.ts, agent/main.ts',
  },
  {
    name: 'a file write that is not protected against power failure',
    files: { 'agent/containers/runtime/x.ts': "// X.\nwriteFileSync(path, 'a')\n" },
    want: 'agent/containers/runtime/x.ts:2: writeFileSync: writing files is allowed only in agent/storage/, ...',
  },
  {
    name: 'synchronous file access that the daemon can reach, even through a lazy import',
    files: {
      'agent/daemon/run-daemon.ts': "// X.\nawait import('../node/x.ts')\n",
      'agent/node/x.ts': "// X.\nimport { closeSync, statSync } from 'node:fs'\n",
      'agent/cli/y.ts': "// Y.\nimport { statSync } from 'node:fs'\n",
    },
    want: "agent/node/x.ts:2: statSync blocks the daemon's main thread; see mayBlock in scripts/test/tidy.ts",
  },
  {
    name: 'path resolution in the wrong launcher file',
    files: {
      'agent/containers/runtime/x-rows.ts': "// X.\nrows.callPath('openat', [root, path])\n",
    },
    want:
      'agent/containers/runtime/x-rows.ts:2: .callPath: path resolution in a launcher is allowed only in ' +
      'agent/containers/runtime/launcher/inside-program.ts, agent/containers/runtime/launcher/own-program.ts, agent/containers/runtime/launcher/host-program.ts, ' +
      'agent/containers/runtime/launcher/launch.ts, agent/containers/runtime/launcher/log-program.ts, ' +
      'agent/containers/runtime/launcher/volume-program.ts, agent/containers/runtime/launcher/remount-program.ts, agent/containers/runtime/launcher/hook-program.ts, agent/containers/runtime/launcher/file-program.ts',
  },
  {
    name: 'a path below the root of a container',
    files: {
      'agent/api/embedded/x.ts': `// X.\nreadFileSync(\`/proc/\${pid}/root/etc/passwd\`)\n`,
    },
    want: `agent/api/embedded/x.ts:2: /proc/\${pid}/root: access to a container's root is allowed only in agent/containers/runtime/stopped-files.ts, agent/containers/runtime/launcher/launcher.ts`,
  },
  {
    name: 'a promise in core',
    files: { 'core/store/x.ts': '// X.\nexport async function f() {}\n' },
    want: 'core/store/x.ts:2: core must be pure and cannot use async',
  },
  {
    name: 'a date in core, inside a template',
    files: { 'core/store/x.ts': `// X.\nconst a = \`at \${new Date(5)} it is\`\n` },
    want: 'core/store/x.ts:2: core must be pure and cannot use Date',
  },
  {
    name: 'a locale in core',
    files: { 'core/store/x.ts': '// X.\nnames.sort((a, b) => a.localeCompare(b))\n' },
    want: 'core/store/x.ts:2: core must be pure and cannot use .localeCompare',
  },
  {
    name: 'an import of a Node module in core',
    files: { 'core/base/x.ts': "// X.\nimport { join } from 'node:path'\n" },
    want: 'core/base/x.ts:2: core must be pure and cannot import node:path',
  },
  {
    name: 'a missing header comment',
    files: { 'core/base/x.ts': 'export const x = 1\n' },
    want: 'core/base/x.ts:1: no header comment',
  },
  {
    name: 'an index file',
    files: { 'core/base/index.ts': '// All.\n' },
    want: 'core/base/index.ts:1: index.ts: name the file after its contents',
  },
  {
    name: 'a default export',
    files: { 'core/base/x.ts': '// X.\nexport default 1\n' },
    want: 'core/base/x.ts:2: export default: use a named export, so that the name is the same in every file',
  },
  {
    name: 'an import without its file extension',
    files: { 'core/base/x.ts': "// X.\nimport './y'\n" },
    want: 'core/base/x.ts:2: import without .ts',
  },
  {
    name: 'a TODO without an issue number',
    files: { 'core/base/x.ts': '// X.\n// TODO: later\n' },
    want: 'core/base/x.ts:2: TODO: write TODO(#issue): description',
  },
  {
    name: 'a test that uses t.only',
    files: { 'test/core/x.test.ts': "// X.\nt.only('x', f)\n" },
    want: 'test/core/x.test.ts:2: t.only: this would skip all other tests',
  },
  {
    name: 'a unit test that sleeps',
    files: { 'test/core/x.test.ts': '// X.\nawait sleep(10)\n' },
    want: 'test/core/x.test.ts:2: sleep(: these tests must not use timers or sleep',
  },
  {
    name: 'files that import each other',
    files: {
      'core/base/a.ts': "// A.\nimport { b } from './b.ts'\n",
      'core/base/b.ts': "// B.\nimport { a } from './a.ts'\n",
    },
    want: 'cycle: core/base/a.ts -> core/base/b.ts -> core/base/a.ts',
  },
  {
    name: 'files that import types of each other',
    files: {
      'core/base/a.ts': "// A.\nimport type { C } from './c.ts'\n",
      'core/base/b.ts': "// B.\nimport { a } from './a.ts'\n",
      'core/base/c.ts': "// C.\nimport { type B, b } from './b.ts'\n",
    },
    want: 'cycle: core/base/a.ts -> core/base/c.ts -> core/base/b.ts -> core/base/a.ts',
  },
  {
    name: 'a test that imports a missing file',
    files: { 'test/core/base/a.test.ts': "// A.\nimport { b } from '../../../core/base/b.ts'\n" },
    want: 'test/core/base/a.test.ts:2: core/base/b.ts does not exist',
  },
  {
    name: 'a test that imports a missing export',
    files: {
      'core/base/b.ts': '// B.\nexport const [c, d] = [1, 2]\nexport function newer(): void {}\n',
      'test/core/base/a.test.ts':
        "// A.\nimport { type newer as n, older } from '../../../core/base/b.ts'\n",
    },
    want: 'test/core/base/a.test.ts:2: core/base/b.ts does not export older',
  },
]

for (const { name, files, want } of planted) {
  t.test(`the rules report ${name}`, async (t) => {
    // An ellipsis stands for the rest of a long list of files.
    const shorten = (line: string): string =>
      want.endsWith('...') ? `${line.slice(0, want.length - 3)}...` : line
    t.same(tidy(repositoryOf(files)).map(shorten), [want])
  })
}

t.test('the rules report files that no entry point imports', async (t) => {
  const files = new Map([
    ['agent/main.ts', '// Main.\n'],
    ['agent/base/a.ts', "// A.\nimport './b.ts'\n"],
    ['agent/base/b.ts', '// B.\n'],
  ])
  t.same(tidy(files), ['agent/base/a.ts: never imported', 'agent/base/b.ts: never imported'])
})

t.test('words in comments, strings and regular expressions break no rule', async (t) => {
  const text = [
    '// Date.now() and async are only spoken of here, and so is import "msgpackr".',
    'const text = \'await setTimeout // no comment\' + "console.log(process)"',
    'const pattern = /await Date.now\\(\\) ["\']/.test(text) || 4 / 2 / 1',
    `const template = \`Promise \${text.replace('}', \`process \${text}\`)} Buffer\``,
    'interface Row { readonly process: number; date?: string }',
    "import type { Row as B } from './b.ts'",
    '/* a block: Math.random()',
    '   still inside: crypto */',
    'export const named = row.process + row.crypto',
  ].join('\n')
  t.same(tidy(repositoryOf({ 'core/base/a.ts': text, 'core/base/b.ts': '// B.\n' })), [])
})
