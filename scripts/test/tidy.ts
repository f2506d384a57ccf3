// The shape of the house, as rules over the sources: who may import whom, which file is the door to
// which outside thing, what the pure part may not name. test/tidy.test.ts runs them.
//
// The sizes of files are not among them: split where a reader looks for a second noun, not at a line count.

import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path'
import { type Import, readSourceText, type SourceText } from './source-text.ts'

/** Path from the root of the repository -> what the file holds. */
export type Sources = ReadonlyMap<string, string>

/**
 * Folder -> folders it may import besides itself; `x/*` means all folders of x. Folders inside a
 * listed one belong to it. A folder that is not here has no place in the house yet: give it one.
 */
export const mayImport: Readonly<Record<string, readonly string[]>> = {
  'core/base': [],
  'core/raft': ['core/base'],
  'core/object': ['core/base'],
  'core/template': ['core/base', 'core/object'],
  'core/spec': ['core/base', 'core/object', 'core/template'],
  'core/proxy-labels': ['core/base', 'core/object'],
  'core/store': ['core/base', 'core/object', 'core/proxy-labels'],
  'core/compose': ['core/base', 'core/object', 'core/spec', 'core/template'],
  'core/allocate': ['core/base', 'core/object', 'core/store'],
  'core/schedule': [
    'core/base',
    'core/object',
    'core/spec',
    'core/store',
    'core/allocate',
    'core/template',
  ],
  'core/control': [
    'core/base',
    'core/object',
    'core/spec',
    'core/store',
    'core/allocate',
    'core/schedule',
  ],
  'core/command': [
    'core/base',
    'core/object',
    'core/spec',
    'core/store',
    'core/allocate',
    'core/control',
    'core/template',
  ],
  'core/dispatch': [
    'core/proxy-labels',
    'core/base',
    'core/object',
    'core/spec',
    'core/raft',
    'core/store',
    'core/allocate',
  ],
  'core/usage': ['core/base', 'core/object', 'core/status'],
  'core/status': [
    'core/base',
    'core/object',
    'core/spec',
    'core/store',
    'core/schedule',
    'core/control',
  ],
  'core/alert': ['core/base', 'core/object', 'core/spec', 'core/store', 'core/status'],
  'core/machine': ['core/*'],
  'net/base': ['core/base'],
  'net/native': ['core/base', 'net/base'],
  'net/linux': ['core/base', 'net/base', 'net/native'],
  'net/vip': ['core/base', 'core/dispatch', 'net/linux'],
  'net/wire': ['core/base', 'core/object', 'core/raft', 'core/dispatch', 'core/usage', 'net/base'],
  'net/secure': ['core/base', 'core/dispatch', 'net/base', 'net/native', 'net/linux', 'net/wire'],
  'net/cluster': [
    'core/base',
    'core/object',
    'core/raft',
    'core/dispatch',
    'net/base',
    'net/native',
    'net/linux',
    'net/secure',
    'net/wire',
  ],
  'net/overlay': [
    'core/base',
    'core/object',
    'core/dispatch',
    'net/base',
    'net/native',
    'net/linux',
    'net/secure',
  ],
  'net/balance': [
    'core/base',
    'core/object',
    'core/dispatch',
    'net/base',
    'net/native',
    'net/linux',
    'net/secure',
  ],
  'net/web': [
    'core/base',
    'core/object',
    'core/dispatch',
    'net/base',
    'net/native',
    'net/linux',
    'net/secure',
    'net/balance',
  ],
  'net/dns': ['core/base', 'core/object', 'core/dispatch', 'net/base', 'net/native', 'net/linux'],
  'agent/base': ['core/base', 'net/base', 'net/native', 'net/linux'],
  'agent/firewall': ['core/base', 'net/native', 'net/linux', 'agent/base'],
  'agent/storage': [
    'core/base',
    'core/object',
    'core/raft',
    'core/store',
    'core/dispatch',
    'net/secure',
    'net/wire',
    'agent/base',
  ],
  'agent/keys': [
    'core/base',
    'core/dispatch',
    'core/machine',
    'core/object',
    'core/raft',
    'net/secure',
    'net/wire',
    'agent/base',
    'agent/storage',
  ],
  'agent/containers': [
    'agent/firewall',
    'agent/outbound',

    'core/base',
    'core/object',
    'core/spec',
    'core/dispatch',
    'net/base',
    'net/native',
    'net/linux',
    'net/dns',
    'net/secure',
    'agent/base',
    'agent/storage',
  ],
  'agent/peers': ['core/*', 'net/*', 'agent/base', 'agent/containers'],
  'agent/usage': ['core/*', 'net/*', 'agent/base', 'agent/containers', 'agent/peers'],
  'agent/outbound': ['core/*', 'net/base', 'net/native', 'net/linux', 'agent/base'],
  'agent/hosts': ['core/*', 'net/*', 'agent/base', 'agent/outbound'],
  'agent/manager': [
    'core/*',
    'net/*',
    'agent/base',
    'agent/storage',
    'agent/keys',
    'agent/peers',
    'agent/hosts',
    'agent/outbound',
  ],
  'agent/network': ['core/*', 'net/*', 'agent/base', 'agent/containers', 'agent/peers'],
  'agent/worker': [
    'core/*',
    'net/*',
    'agent/base',
    'agent/storage',
    'agent/containers',
    'agent/network',
  ],
  'agent/node': [
    'core/*',
    'net/*',
    'agent/base',
    'agent/storage',
    'agent/keys',
    'agent/containers',
    'agent/peers',
    'agent/manager',
    'agent/network',
    'agent/worker',
    'agent/usage',
  ],
  'agent/api': [
    'core/*',
    'net/base',
    'net/native',
    'net/linux',
    'agent/base',
    'agent/storage',
    'agent/containers',
    'agent/usage',
    'agent/node',
    'agent/outbound',
  ],
  'agent/ui': ['core/*', 'agent/base'],
  'agent/cli': ['core/*', 'net/base', 'net/native', 'agent/base', 'agent/ui'],
  'agent/doctor': [
    'agent/firewall',
    'core/base',
    'core/object',
    'net/native',
    'net/linux',
    'agent/base',
    'agent/cli',
    'agent/containers',
  ],
  'agent/daemon': ['core/*', 'net/*', 'agent/*'],
  'agent/local': ['core/*', 'net/*', 'agent/*'],
  agent: ['core/*', 'net/*', 'agent/*'],
}

/** Npm package or built-in module -> the files that may import it. Packages need a door. */
const moduleDoors: Readonly<Record<string, readonly string[]>> = {
  bcryptjs: ['net/web/password-match.ts'],
  msgpackr: ['net/wire/codec.ts'],
  tweetnacl: ['net/secure/crypto.ts'],
  undici: ['agent/containers/docker/docker-client.ts'],
  yaml: ['agent/cli/stacks/yaml.ts'],
  'node:ffi': ['net/native/ffi.ts'],
  'node:dgram': ['net/linux/sockets/datagram-socket.ts'],
  // An error that nobody listens for ends the process: these see to it that somebody does.
  'node:net': ['net/linux/sockets/tcp-socket.ts'],
  'node:http': [
    'agent/api/http/http-listener.ts',
    'agent/api/proxy/engine.ts',
    'agent/api/embedded/server.ts',
    'agent/cli/ui/server.ts',
    'agent/outbound/connections.ts',
  ],
  'node:https': ['agent/outbound/connections.ts'],
  'node:sea': ['net/base/assets.ts', 'agent/executable.ts'],
  'node:child_process': [
    ...['agent/base/child.ts', 'agent/daemon/service-unit.ts', 'agent/daemon/init-script.ts'],
    ...[
      'agent/containers/runtime/security/apparmor.ts',
      'agent/containers/runtime/security/selinux.ts',
    ],
  ],
  'node:crypto': [
    ...['agent/base/clock.ts', 'net/secure/crypto.ts'],
    ...['agent/cli/stacks/version-digest.ts', 'agent/cli/swarm/swarm-ca.ts'],
  ],
  'node:timers': ['agent/base/clock.ts'],
  'node:timers/promises': ['agent/base/clock.ts'],
}

interface NameDoor {
  readonly pattern: RegExp
  readonly what: string
  /** Files, or folders ending in a slash, that may name it. */
  readonly doors: readonly string[]
}

const clock = 'agent/base/clock.ts'

/** Outside things that need no import. */
const nameDoors: readonly NameDoor[] = [
  {
    pattern: /\bDate\.now\b|\bnew Date\(\)|\bDate\(\)/,
    what: 'the date',
    doors: [clock, 'agent/ui/page.ts'],
  },
  {
    pattern: /\bperformance\.(now|timeOrigin)\b|\bprocess\.hrtime\b/,
    what: 'the clock',
    doors: [clock, 'net/linux/clock.ts', 'agent/ui/follow.ts'],
  },
  {
    // The deadline of a socket or a process stands beside it. What drives the machines, keeps
    // state or joins the parts is given a Clock, so that a test decides what time it is.
    pattern: /(?<![.\w])set(Timeout|Interval|Immediate)\b/,
    what: 'a timer',
    doors: [clock, 'net/', 'agent/api/', 'agent/containers/', 'agent/cli/', 'agent/ui/'],
  },
  {
    pattern: /\bMath\.random\b|\brandom(UUID|UUIDv7|Int|Fill|FillSync)\b|\bgetRandomValues\b/,
    what: 'randomness',
    doors: [clock, 'net/secure/crypto.ts'],
  },
  { pattern: /(?<![.\w])console\.\w+/, what: 'the console', doors: [] },
  {
    // Those of Node and the kernel are for programmers: reasonOf tells them as people talk. An error that ends the
    // process is shown as it is.
    pattern: /instanceof Error \? \w+\.message : |(?<![.\w])String\((error|cause)\)/,
    what: 'what an error says',
    doors: ['core/base/error.ts', 'agent/main.ts'],
  },
  {
    // What must outlive the power is written by agent/storage (DurableFiles, saveState, replaceFile): whole or
    // not at all, and waited for. The others write what is none of that.
    pattern:
      /\b(writeFileSync|appendFileSync|renameSync|copyFileSync|createWriteStream|writeSync|f?truncateSync)\b|(?<![.\w])(writeFile|appendFile|rename)\((?!rows\b|\w+: )/,
    what: 'writing files',
    doors: [
      'agent/storage/',
      // The kernel's own: /proc, /sys, cgroups.
      ...['agent/daemon/run-daemon.ts', 'net/linux/sysctl.ts', 'net/linux/selinux.ts'],
      ...['agent/containers/runtime/cgroup.ts', 'agent/containers/runtime/network/network.ts'],
      // What is worth nothing after the next boot.
      'agent/base/volatile-file.ts',
      // Made anew at each start of a container; secrets, which are in memory only.
      ...[
        'agent/containers/runtime/launcher/launcher.ts',
        'agent/containers/runtime/plan.ts',
        'agent/containers/runtime/network/hosts-entries.ts',
      ],
      'agent/worker/task-files.ts',
      // Layers: their whole file system is synced before the index names them.
      ...['agent/containers/images/layer-record.ts', 'agent/containers/images/layer-writer.ts'],
      ...['agent/containers/images/spool.ts', 'agent/containers/images/unpack.worker.ts'],
      // A volume's first files, synced before the volume counts as filled.
      'agent/containers/runtime/volume-fill.ts',
      'agent/daemon/log-file.ts',
      // What people ask for: their own files, what starts the agent, and the agent where that may start it.
      ...['agent/cli/process-io.ts', 'agent/daemon/service-unit.ts', 'agent/local/selinux.ts'],
      'agent/daemon/init-script.ts',
    ],
  },
  {
    // As root of the host. The first opens paths of containers, links and all, the others the host's.
    pattern: /\.callPath\b/,
    what: 'a path that a launcher follows',
    doors: ['inside-program', 'own-program', 'host-program', 'launch', 'log-program'].map(
      (name) => `agent/containers/runtime/launcher/${name}.ts`,
    ),
  },
]

/** Outside things that are named in texts. */
const textDoors: readonly NameDoor[] = [
  {
    // Below it a container decides where a path leads.
    pattern: /\/proc\/(self\/fd\/)?\$\{[^}]*\}\/(root|cwd)\b/,
    what: "a container's root",
    // The second only looks which folder a launcher of ours stands in.
    doors: [
      'agent/containers/runtime/stopped-files.ts',
      'agent/containers/runtime/launcher/launcher.ts',
    ],
  },
]

/** What core may not name: it has no I/O, no clock, no randomness, no waiting, no locale. */
const impure = new RegExp(
  `(?<![.\\w$])(${[
    ...['async', 'await', 'Promise', 'queueMicrotask', 'setTimeout', 'setInterval', 'setImmediate'],
    ...['Date', 'performance', 'process', 'console', 'Buffer', 'crypto', 'fetch', 'globalThis'],
    ...['WeakRef', 'FinalizationRegistry', 'Intl', 'Worker', 'Atomics', 'SharedArrayBuffer'],
  ].join('|')})\\b(?!['"]?\\??:)|\\bMath\\.random\\b|\\.(toLocale\\w+|localeCompare)\\b`,
)

const banned: readonly { readonly pattern: RegExp; readonly why: string }[] = [
  { pattern: /\bexport default\b/, why: 'no default export: a name is spelt one way' },
  { pattern: /\bexport \*/, why: 'no export *: a name is found by one grep' },
  { pattern: /\b(as|:) any\b|<any>/, why: 'no any' },
  {
    pattern: /\.\.\.\s*\{/,
    why: 'write the fields one by one: the compiler does not check a spread for excess properties',
  },
  { pattern: /\b(t|test)\.only\b/, why: 'a test that runs alone hides the others' },
  {
    pattern: /\bt\.testdir\b/,
    why: 'it is named after all files of a batch, too long; use scratchDirectory',
  },
]

/** What makes markup out of strings. The page may not even name it: there a name or a line of a log stays text. */
const markupMakers =
  /\b((inner|outer)HTML|insertAdjacentHTML|(set|parse)HTML\w*|createContextualFragment|DOMParser|srcdoc|document\.write\w*)\b/

/** Looked for in the comments too. */
const bannedInText: readonly { readonly pattern: RegExp; readonly why: string }[] = [
  { pattern: /@ts-(ignore|nocheck)/, why: 'types are not switched off' },
  {
    pattern: /\bFIXME\b|\bXXX\b|\bTODO(?=[:(]|$)(?!\(#\d+\): \S)/,
    why: 'write TODO(#issue): what',
  },
]

/** Tests of the pure parts wait for nothing. */
const pureTests = ['test/core/', 'test/net/']
const productTops = ['core/', 'net/', 'agent/']
const tops = ['core', 'net', 'agent', 'scripts', 'test']

/** All TypeScript files of the repository. */
export function readSources(root: string): Sources {
  const sources = new Map<string, string>()
  for (const top of tops) {
    if (!existsSync(join(root, top))) continue
    for (const name of readdirSync(join(root, top), { recursive: true, encoding: 'utf8' })) {
      const path = join(top, name)
      // Declarations of foreign modules are theirs, not ours.
      if (path.endsWith('.ts') && !path.endsWith('.d.ts'))
        sources.set(path, readFileSync(join(root, path), 'utf8'))
    }
  }
  return sources
}

/** One line for each finding, "path:line: what is wrong", in the order of the paths. */
export function tidy(sources: Sources): string[] {
  const texts = new Map([...sources].map(([path, text]) => [path, readSourceText(text)]))
  const paths = [...texts.keys()].sort()
  return [
    ...paths.flatMap((path) => checkFile(path, present(texts, path))),
    ...crowdedDirectories(paths),
    ...cycles(texts),
    ...unreached(texts),
    ...lostImports(texts),
  ]
}

/** A reader can no longer take in a longer listing. */
const directoryFilesMax = 34

function crowdedDirectories(paths: readonly string[]): string[] {
  return [...Map.groupBy(paths, (path) => dirname(path))]
    .filter(([, files]) => files.length > directoryFilesMax)
    .map(
      ([directory, files]) =>
        `${directory}: ${files.length} files, and at most ${directoryFilesMax} are allowed: add subdirectories`,
    )
}

function present(texts: ReadonlyMap<string, SourceText>, path: string): SourceText {
  const text = texts.get(path)
  if (text === undefined) throw new Error(`tidy: ${path} was not read`)
  return text
}

function checkFile(path: string, text: SourceText): string[] {
  const isProduct = productTops.some((top) => path.startsWith(top))
  return [
    ...checkHead(path, text),
    ...checkLines(path, text),
    ...(isProduct ? checkProductLines(path, text) : []),
    ...text.imports.flatMap((entry) => {
      const { line, path: target } = entry
      const findings = isProduct ? checkImport(path, entry) : checkEnding(target)
      return findings.map((what) => `${path}:${line}: ${what}`)
    }),
  ]
}

function checkHead(path: string, text: SourceText): string[] {
  const first = text.lines[0]?.startsWith('#!') === true ? text.lines[1] : text.lines[0]
  const findings: string[] = []
  if (!/^(\/\/|\/\*)/.test(first ?? '')) findings.push(`${path}:1: no header comment`)
  if (/(^|\/)index\.ts$/.test(path)) {
    findings.push(`${path}:1: index.ts: name the file after what it holds`)
  }
  return findings
}

function checkLines(path: string, text: SourceText): string[] {
  const findings: string[] = []
  text.code.forEach((code, index) => {
    const report = (match: RegExpExecArray | null, why: string): void => {
      if (match !== null) findings.push(`${path}:${index + 1}: ${match[0].trim()}: ${why}`)
    }
    for (const { pattern, why } of banned) report(pattern.exec(code), why)
    // These patterns themselves stand in this file.
    if (path !== 'scripts/test/tidy.ts' && path !== 'test/tidy.test.ts') {
      for (const { pattern, why } of bannedInText)
        report(pattern.exec(text.lines[index] ?? ''), why)
    }
    if (path.startsWith('agent/ui/')) {
      report(markupMakers.exec(text.lines[index] ?? ''), 'no markup out of strings: use h()')
    } else if (productTops.some((top) => path.startsWith(top))) {
      const why = 'Unicode classes cost each start a millisecond: put the pattern into its function'
      report(/^(export )?const \w+ = \/.*\\[pP]\{/.exec(text.lines[index] ?? ''), why)
    }
    if (path !== 'net/native/garbage.ts') {
      report(/\bglobal(This)?\.gc\b/.exec(code), 'no process has it: use collectGarbage')
    }
    if (pureTests.some((directory) => path.startsWith(directory))) {
      report(
        /(?<![.\w])(setTimeout|setInterval|sleep)\(/.exec(code),
        'these tests wait for nothing',
      )
    }
  })
  return findings
}

function checkProductLines(path: string, text: SourceText): string[] {
  const findings: string[] = []
  text.code.forEach((code, index) => {
    const report = (what: string): void => void findings.push(`${path}:${index + 1}: ${what}`)
    const named = path.startsWith('core/') ? impure.exec(code) : null
    if (named !== null) {
      report(`impure: ${named[0]}`)
      return
    }
    // Lines of comments have no code.
    const whole = code.trim() === '' ? '' : (text.lines[index] ?? '')
    const found = [
      ...nameDoors.map((door) => ({ ...door, match: door.pattern.exec(code) })),
      ...textDoors.map((door) => ({ ...door, match: door.pattern.exec(whole) })),
    ]
    for (const { match, what, doors } of found) {
      if (match === null || isOneOf(path, doors)) continue
      report(`${match[0]}: ${what} belongs to ${doors.join(', ') || 'nobody; write a log line'}`)
    }
  })
  return findings
}

function checkEnding(target: string): string[] {
  return target.startsWith('.') && !/\.(ts|json)$/.test(target) ? ['import without .ts'] : []
}

function checkImport(path: string, { path: target, isType, names }: Import): string[] {
  if (target.startsWith('.')) {
    const from = directoryOf(path)
    const to = directoryOf(normalize(join(dirname(path), target)))
    const findings = checkEnding(target)
    if (mayImport[from] === undefined) findings.push(`${from} has no row in the import table`)
    else if (!isAllowed(from, to)) findings.push(`${from} may not import ${to}`)
    return findings
  }
  const doors = moduleDoors[target] ?? moduleDoors[packageOf(target)]
  // Types of Node's are gone when the program runs; these functions only look at a text.
  const isPure =
    target === 'node:net' && names.length > 0 && names.every((name) => /^isIP/.test(name))
  const isHarmless = (isPure || (isType && target.startsWith('node:'))) && !path.startsWith('core/')
  if (isHarmless || doors?.includes(path) === true) return []
  if (doors !== undefined) return [`${target} belongs to ${doors.join(', ')}`]
  if (path.startsWith('core/')) return [`impure: import of ${target}`]
  return target.startsWith('node:')
    ? []
    : [`${target} has no door: list the file that may import it`]
}

/** core/store/x/y.ts -> core/store; agent/main.ts -> agent. */
function directoryOf(path: string): string {
  return dirname(path).split('/').slice(0, 2).join('/')
}

/** @scope/name/part -> @scope/name */
function packageOf(target: string): string {
  return target
    .split('/')
    .slice(0, target.startsWith('@') ? 2 : 1)
    .join('/')
}

function isAllowed(from: string, to: string): boolean {
  if (from === to) return true
  return (mayImport[from] ?? []).some(
    (rule) => rule === to || (rule.endsWith('/*') && to.startsWith(rule.slice(0, -1))),
  )
}

function isOneOf(path: string, doors: readonly string[]): boolean {
  return doors.some((door) => door === path || (door.endsWith('/') && path.startsWith(door)))
}

/** Relative imports of a file as paths from the root. */
function targetsOf(
  texts: ReadonlyMap<string, SourceText>,
  path: string,
  options: { readonly withTypes: boolean },
): string[] {
  const text = texts.get(path)
  return (text?.imports ?? [])
    .filter((entry) => entry.path.startsWith('.') && (options.withTypes || !entry.isType))
    .map((entry) => normalize(join(dirname(path), entry.path)))
}

/** Files that import each other, if only types: none of them can be read without the others. */
function cycles(texts: ReadonlyMap<string, SourceText>): string[] {
  const done = new Set<string>()
  const found: string[] = []
  function visit(path: string, trail: readonly string[]): void {
    // The simulator's world, hosts and clients call each other, as real ones do over a network.
    if (path.startsWith('test/sim/')) return
    if (trail.includes(path)) {
      found.push(`cycle: ${[...trail.slice(trail.indexOf(path)), path].join(' -> ')}`)
      return
    }
    if (done.has(path)) return
    for (const next of targetsOf(texts, path, { withTypes: true })) visit(next, [...trail, path])
    done.add(path)
  }
  for (const path of texts.keys()) visit(path, [])
  return found
}

const exportPattern =
  /^export (?:declare )?(?:async )?(?:abstract )?(?:function\*?|class|const|let|interface|type) (\w+)|^export (?:type )?\{([^}]*)\}/gm

/** Imports of tests that lead to no file, or name what that does not export: the compiler reads no tests. */
function lostImports(texts: ReadonlyMap<string, SourceText>): string[] {
  const exported = new Map<string, ReadonlySet<string>>()
  const exportsOf = (path: string, text: SourceText): ReadonlySet<string> => {
    const known = exported.get(path)
    if (known !== undefined) return known
    const names = [...text.code.join('\n').matchAll(exportPattern)].flatMap(
      ([, name, list = '']) =>
        name === undefined
          ? list.split(',').map((each) => /(\w+)\s*$/.exec(each)?.[1] ?? '')
          : [name],
    )
    const all = new Set(names)
    exported.set(path, all)
    return all
  }
  return [...texts].flatMap(([path, { imports }]) =>
    imports.flatMap(({ line, path: target, names, isLazy }) => {
      if (!path.startsWith('test/') || !/^\.{1,2}\/.*\.ts$/.test(target) || isLazy) return []
      const to = normalize(join(dirname(path), target))
      const text = texts.get(to)
      if (text === undefined) return [`${path}:${line}: there is no ${to}`]
      const lost = importedNames(names).filter((name) => !exportsOf(to, text).has(name))
      return lost.map((name) => `${path}:${line}: ${to} exports no ${name}`)
    }),
  )
}

/** `type A, b as c` names A and b. */
function importedNames(words: readonly string[]): readonly string[] {
  if (words.includes('*')) return []
  return words.filter((word, at) => word !== 'type' && word !== 'as' && words[at - 1] !== 'as')
}

/** Files of the product that neither it nor a test or script ever loads: nobody would miss them. */
function unreached(texts: ReadonlyMap<string, SourceText>): string[] {
  const isEntry = (path: string): boolean =>
    path === 'agent/main.ts' ||
    path === 'agent/executable.ts' ||
    path === 'agent/ui/page.ts' ||
    path.endsWith('.worker.ts') ||
    path.endsWith('.test.ts') ||
    path.endsWith('.bench.ts') ||
    path.endsWith('.soak.ts') ||
    path.endsWith('.program.ts') ||
    path.startsWith('scripts/')
  const reached = new Set<string>()
  const waiting = [...texts.keys()].filter(isEntry)
  for (let path = waiting.pop(); path !== undefined; path = waiting.pop()) {
    if (reached.has(path)) continue
    reached.add(path)
    waiting.push(...targetsOf(texts, path, { withTypes: true }))
  }
  return [...texts.keys()]
    .filter((path) => !reached.has(path))
    .map((path) => `${path}: never imported`)
}
