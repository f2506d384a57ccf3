// Checks the architecture rules of the source tree: which directories may import each other, which
// files may use each external dependency, and which globals the pure code in core must not use.
// test/tidy.test.ts runs these checks.
//
// There is no rule for the size of a file or a directory. Split either when it covers a second
// subject, not when it reaches a count.

import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path'
import { checkLoosePatterns } from './loose-patterns.ts'
import { type Import, readSourceText, type SourceText } from './source-text.ts'

/** Maps each path, relative to the repository's root, to the file's content. */
export type Sources = ReadonlyMap<string, string>

/**
 * Maps each directory to the other directories that it may import. `x/*` means all directories in
 * x. A subdirectory without a row follows the rule of its parent. Every new directory in a layer
 * needs a row.
 */
export const mayImport: Readonly<Record<string, readonly string[]>> = {
  'core/base': [],
  'core/raft': ['core/base'],
  'core/object': ['core/base'],
  'core/template': ['core/base', 'core/object'],
  'core/spec': ['core/base', 'core/object', 'core/template'],
  'core/proxy-labels': ['core/base', 'core/object'],
  'core/store': ['core/base', 'core/object', 'core/proxy-labels', 'core/spec'],
  'core/compose': ['core/base', 'core/object', 'core/spec', 'core/template'],
  'core/allocate': ['core/base', 'core/object', 'core/spec', 'core/store'],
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
  'core/stack': [
    'core/base',
    'core/object',
    'core/spec',
    'core/store',
    'core/schedule',
    'core/control',
  ],
  'core/command': [
    'core/proxy-labels',
    'core/stack',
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
    'core/template',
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
  'core/import': [
    'core/base',
    'core/object',
    'core/spec',
    'core/allocate',
    'core/template',
    'core/status',
    'core/store',
    'core/schedule',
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
  'agent/base': ['core/base', 'core/object', 'net/base', 'net/native', 'net/linux'],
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
    'net/base',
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
    'core/template',
    'core/dispatch',
    'net/base',
    'net/native',
    'net/linux',
    'net/dns',
    'net/secure',
    'net/wire',
    'agent/base',
    'agent/storage',
  ],
  'agent/peers': ['core/*', 'net/*', 'agent/base', 'agent/containers'],
  'agent/traffic': ['core/*', 'net/*', 'agent/base', 'agent/peers'],
  'agent/access': ['core/*', 'net/*', 'agent/base', 'agent/peers'],
  'agent/usage': ['core/*', 'net/*', 'agent/base', 'agent/containers', 'agent/peers'],
  'agent/outbound': ['core/*', 'net/balance', 'net/base', 'net/native', 'net/linux', 'agent/base'],
  'agent/certificates': ['core/*', 'net/*', 'agent/base', 'agent/outbound'],
  'agent/manager': [
    'core/*',
    'net/*',
    'agent/base',
    'agent/storage',
    'agent/keys',
    'agent/peers',
    'agent/certificates',
    'agent/stack-source',
    'agent/outbound',
  ],
  'agent/stack-source': ['core/*', 'net/*', 'agent/base', 'agent/outbound'],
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
    'agent/stack-source',
    'agent/access',
    'agent/base',
    'agent/storage',
    'agent/keys',
    'agent/containers',
    'agent/peers',
    'agent/manager',
    'agent/network',
    'agent/worker',
    'agent/upgrade',
    'agent/floating',
    'agent/image-updates',
    'agent/volume',
    'agent/usage',
    'agent/outbound',
    'agent/traffic',
    'agent/web-ui/gateway',
  ],
  'agent/api': [
    'core/*',
    'net/base',
    'net/native',
    'net/linux',
    'agent/base',
    'agent/storage',
    'agent/containers',
    'agent/stack-source',
    'agent/upgrade',
    'agent/usage',
    'agent/floating',
    'agent/node',
    'agent/volume',
    'agent/outbound',
  ],
  'agent/volume': [
    'core/*',
    'net/*',
    'agent/base',
    'agent/storage',
    'agent/containers',
    'agent/peers',
    'agent/outbound',
  ],
  'agent/upgrade': ['core/*', 'net/*', 'agent/base', 'agent/storage'],
  'agent/floating': ['core/*', 'net/*', 'agent/base', 'agent/storage', 'agent/network'],
  'agent/image-updates': [
    'core/*',
    'net/base',
    'agent/base',
    'agent/containers',
    'agent/manager',
    'agent/outbound',
  ],
  'agent/cli': ['core/*', 'net/base', 'net/native', 'agent/base', 'agent/upgrade'],
  'agent/web-ui/browser': ['core/*', 'agent/base'],
  'agent/web-ui/server': [
    'core/*',
    'net/base',
    'net/wire',
    'agent/base',
    'agent/cli',
    'agent/web-ui/browser',
  ],
  'agent/web-ui/gateway': [
    'core/*',
    'net/*',
    'agent/base',
    'agent/access',
    'agent/peers',
    'agent/traffic',
  ],
  'agent/web-ui': [
    'core/*',
    'net/*',
    'agent/base',
    'agent/cli',
    'agent/peers',
    'agent/web-ui/server',
  ],
  'agent/doctor': [
    'net/base',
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
  'agent/client': ['core/*', 'agent/base', 'agent/cli', 'agent/containers', 'agent/local'],
  'agent/local': ['core/*', 'net/*', 'agent/*'],
  agent: ['core/*', 'net/*', 'agent/*'],
}

/**
 * Maps an npm package or built-in module to the files that may import it. Every npm package must be
 * listed.
 */
const moduleRestrictions: Readonly<Record<string, readonly string[]>> = {
  'age-encryption': ['agent/stack-source/age.worker.ts'],
  bcryptjs: ['net/web/password-match.ts'],
  msgpackr: ['net/wire/codec.ts'],
  tweetnacl: ['net/secure/crypto.ts'],
  undici: ['agent/containers/docker/docker-client.ts'],
  ws: ['agent/outbound/web-socket.ts'],
  yaml: ['agent/cli/stacks/resolve/yaml.ts', 'agent/containers/cdi/yaml.worker.ts'],
  'node:ffi': ['net/native/ffi.ts'],
  'node:dgram': ['net/linux/sockets/datagram-socket.ts'],
  // An unhandled 'error' event crashes the process, and these files make sure that a listener is
  // attached.
  'node:net': ['net/linux/sockets/tcp-socket.ts'],
  'node:http': [
    'agent/api/http/http-listener.ts',
    'agent/api/proxy/engine.ts',
    'agent/api/embedded/server.ts',
    'agent/web-ui/server/server.ts',
    'agent/outbound/connections.ts',
    'agent/outbound/web-socket.ts',
  ],
  'node:https': ['agent/outbound/connections.ts'],
  'node:sea': ['net/base/assets.ts', 'agent/executable.ts'],
  'node:child_process': [
    ...['agent/base/child.ts', 'agent/daemon/unit-installer.ts', 'agent/daemon/init-script.ts'],
    ...[
      'agent/containers/runtime/security/apparmor.ts',
      'agent/containers/runtime/security/selinux.ts',
    ],
  ],
  'node:crypto': [
    ...['agent/base/clock.ts', 'net/secure/crypto.ts', 'agent/upgrade/files/blocks.ts'],
    ...['agent/cli/stacks/resolve/version-digest.ts', 'agent/cli/swarm/swarm-ca.ts'],
    ...['agent/volume/restic/keys.ts', 'agent/base/sha256.ts'],
  ],
  'node:timers': ['agent/base/clock.ts'],
  'node:timers/promises': ['agent/base/clock.ts'],
}

interface NameRestriction {
  readonly pattern: RegExp
  readonly what: string
  /** The files that may use the name. An entry that ends in a slash is a directory. */
  readonly doors: readonly string[]
}

const clock = 'agent/base/clock.ts'

/** Restrictions on external facilities that are recognized by name instead of by an import. */
const nameRestrictions: readonly NameRestriction[] = [
  {
    pattern: /\bDate\.now\b|\bnew Date\(\)|\bDate\(\)/,
    what: 'reading the date',
    doors: [clock, 'agent/web-ui/browser/page.ts', 'net/web/local-responses.ts'],
  },
  {
    // Node gives up on a slow address of a host name, so host-dial.ts dials names.
    pattern: /\bdialTcp\(/,
    what: 'dialing without overlapping attempts',
    doors: [
      ...['net/linux/sockets/tcp-socket.ts', 'net/linux/sockets/host-dial.ts'],
      ...['net/dns/forward.ts', 'agent/certificates/challenge-check.ts'],
    ],
  },
  {
    // It holds a request for each entry in memory, and fills the thread pool.
    pattern: /\brm\(.*\brecursive\b/,
    what: 'a recursive rm',
    doors: ['agent/base/large-directories.ts'],
  },
  {
    // The date can be stepped at any time, so durations use steadyMs or hostTimeMs. These files
    // compare the date with a date from another source.
    pattern: /\bclock\.nowMs\(\) [-+<>]|\s[-+<>]=? [\w.#]*\bclock\.nowMs\(\)/,
    what: 'arithmetic with the date',
    doors: [
      ...['agent/base/date-watch.ts', 'agent/api/embedded/', 'agent/certificates/'],
      ...['agent/keys/key-rotation.ts', 'agent/worker/worker-host.ts'],
      ...['agent/containers/runtime/containers.ts', 'agent/containers/runtime/health.ts'],
      'agent/containers/images/image-collector.ts',
    ],
  },
  {
    pattern: /\bperformance\.(now|timeOrigin)\b|\bprocess\.hrtime\b/,
    what: 'reading the clock',
    doors: [clock, 'net/linux/clock.ts', 'agent/web-ui/browser/follow.ts'],
  },
  {
    // Code that owns a socket or process may use timers directly for its timeouts. Code that drives
    // state machines, keeps state or connects components must use an injected Clock, so that tests
    // control the time.
    pattern: /(?<![.\w])set(Timeout|Interval|Immediate)\b/,
    what: 'a timer',
    doors: [
      clock,
      'net/',
      'agent/api/',
      'agent/containers/',
      'agent/cli/',
      'agent/web-ui/browser/',
      'agent/web-ui/server/',
    ],
  },
  {
    pattern: /\bMath\.random\b|\brandom(UUID|UUIDv7|Int|Fill|FillSync)\b|\bgetRandomValues\b/,
    what: 'randomness',
    doors: [clock, 'net/secure/crypto.ts'],
  },
  {
    // Only the parts without which a node cannot work may end the process. An optional feature runs
    // in a `Feature`, and reports to `Bugs`.
    pattern: /\bonFatal\b/,
    what: 'ending the process',
    doors: [
      ...['agent/daemon/run-daemon.ts', 'agent/daemon/daemon.ts', 'agent/storage/wal.ts'],
      ...['agent/worker/worker-host.ts', 'agent/keys/key-rotation.ts', 'net/overlay/data-plane.ts'],
      ...['manager', 'manager-host', 'manager-lifecycle'].map((name) => `agent/manager/${name}.ts`),
      ...[
        ...['node', 'node-options', 'node-worker', 'membership', 'join-cluster', 'manager-search'],
        ...['address-follower', 'clone-watch', 'table-catch-up', 'epoch-exchange', 'trust-repair'],
      ].map((name) => `agent/node/${name}.ts`),
    ],
  },
  {
    // Other code asks for a capability of core/object/agent-capability.ts by its name.
    pattern:
      /\bstateLevel\b[^,;]*\s[<>]=?\s|\b(requireLevel|levelInUse)\(|\blevelOfKind[.[]|=== featurePluginType|\.hasSlotAddresses\b|\bdescription\??\.(floating|paths|executable) [!=]== undefined/,
    what: 'a version gate',
    doors: [
      ...['core/object/agent-capability.ts', 'core/store/level.ts', 'core/store/layered-draft.ts'],
      // These files compare the level of an executable, and list the devices of an engine.
      ...['core/control/upgrade/upgrade-plan.ts', 'agent/containers/docker/docker-describe.ts'],
    ],
  },
  {
    pattern: /\bwriteVerbatim\b/,
    what: 'output that keeps its control characters',
    doors: [
      'output/terminal-text',
      // These files copy archives and the output of containers.
      ...['containers/conversation', 'services/run-output', 'nodes/node-exec'],
      ...['tasks/task-logs', 'tasks/own-logs', 'stacks/stack-logs'],
      // These files write JSON, YAML and the results of templates.
      ...['output/list', 'output/inspect', 'system/events', 'system/info', 'system/version'],
      ...['containers/container-stats', 'top/top', 'stacks/stack-config', 'upgrade/upgrade-output'],
    ].map((name) => `agent/cli/${name}.ts`),
  },
  {
    pattern: /\bprocess\.std(out|err)\b/,
    what: 'output without CliOutput',
    doors: [
      ...['agent/cli/process-io.ts', 'agent/main.ts', 'agent/daemon/run-daemon.ts'],
      // Another process reads the output of these files.
      ...['agent/local/dial-stdio.ts', 'agent/local/revision/child.ts'],
      ...['agent/containers/runtime/file-job-program.ts', 'agent/volume/backups/backup.worker.ts'],
      'agent/web-ui/server-process.ts',
    ],
  },
  { pattern: /(?<![.\w])console\.\w+/, what: 'the console', doors: [] },
  {
    // Error messages from Node and the kernel are written for programmers, so reasonOf translates
    // them for users. Only an error that terminates the process is printed unchanged.
    pattern: /instanceof Error \? \w+\.message : |(?<![.\w])String\((error|cause)\)/,
    what: 'raw error text',
    doors: ['core/base/error.ts', 'agent/main.ts'],
  },
  {
    // Data that must survive a power failure is written atomically and synced by agent/storage
    // (DurableFiles, saveState, replaceFile). The other files in this list write data that does not
    // need this guarantee.
    pattern:
      /\b(writeFileSync|appendFileSync|renameSync|copyFileSync|createWriteStream|writeSync|f?truncateSync)\b|(?<![.\w])(writeFile|appendFile|rename)\((?!rows\b|\w+: )/,
    what: 'writing files',
    doors: [
      'agent/storage/',
      // These files write to the kernel's interfaces: /proc, /sys and cgroups.
      ...['agent/daemon/run-daemon.ts', 'net/linux/sysctl.ts', 'net/linux/selinux.ts'],
      ...['net/linux/kernel-files.ts', 'agent/base/startup-files.ts'],
      ...['agent/containers/runtime/cgroup.ts', 'agent/containers/runtime/network/network.ts'],
      'agent/containers/runtime/reserve.ts',
      ...['agent/traffic/traffic-process.ts', 'agent/traffic/process/run-traffic.ts'],
      // This file renames a socket.
      'agent/traffic/mailbox.ts',
      ...['agent/containers/freezer.ts', 'agent/local/revision/child.ts'],
      'agent/web-ui/server-process.ts',
      // This file writes to a pipe.
      'agent/containers/runtime/file-job-program.ts',
      // This file writes atomically and syncs, in a child process.
      'agent/base/path-files.ts',
      // These files write only temporary files without a name.
      'agent/volume/stores/received-file.ts',
      'agent/volume/stores/file-contents.ts',
      // This file writes data that is irrelevant after a reboot.
      'agent/base/volatile-file.ts',
      // These files write data that is recreated at each container start, and secrets, which stay
      // in memory.
      ...[
        'agent/containers/runtime/launcher/launcher.ts',
        'agent/containers/runtime/plan.ts',
        'agent/containers/runtime/network/hosts-entries.ts',
      ],
      'agent/worker/task-files.ts',
      // These files write image layers. The whole file system is synced before a layer is added to
      // the index.
      ...['agent/containers/images/layer-recorder.ts', 'agent/containers/images/layer-writer.ts'],
      ...['agent/containers/images/spool.ts', 'agent/containers/images/unpack.worker.ts'],
      // A partial layer is verified against its digest before it is used.
      'agent/containers/images/partial-layer.ts',
      // So is the layer that results from a delta.
      'agent/containers/images/delta/delta-cache.ts',
      // A cached file is verified against its hash before it is used.
      'agent/volume/restic/file-cache.ts',
      // The initial files of a volume are synced before the volume is marked as populated.
      ...['agent/containers/runtime/volume-fill.ts', 'agent/containers/runtime/image-copy.ts'],
      // A directory is moved into a volume relative to an open directory, which is then synced.
      'agent/containers/nested-volumes.ts',
      'agent/containers/replica-volumes.ts',
      'agent/base/path-moves.ts',
      'agent/daemon/log-file.ts',
      // Copies and restores are synced before they count as complete.
      ...['agent/volume/files/tree-writer.ts', 'agent/volume/sync/', 'agent/base/tree-files.ts'],
      // These files write data at the user's request: output files, the definition of the system
      // service, and a copy of the agent executable. The copy is placed where the system service is
      // allowed to run it.
      ...['agent/cli/process-io.ts', 'agent/daemon/unit-installer.ts', 'agent/local/selinux.ts'],
      ...['agent/daemon/init-script.ts', 'agent/daemon/own-service.ts'],
      'agent/daemon/needrestart.ts',
      'agent/client/unpack-files.ts',
    ],
  },
  {
    // The functions that delete a user's data require a permit, so nothing else may create one.
    pattern: /\bas Permit\b/,
    what: 'a permit to destroy data',
    doors: ['core/object/volume/destruction.ts'],
  },
  {
    // These calls delete the files of a volume. Their only caller requires a permit.
    pattern: /\bremoveEntries\(|keeper\.discard\(/,
    what: 'deleting a volume without a permit',
    doors: ['agent/volume/access/directory-moves.ts', 'agent/volume/access/volume-access.ts'],
  },
  {
    // A launcher resolves paths with the privileges of the host's root user, so only a few files
    // may make it do so. The first file opens container paths, including symbolic links, and the
    // other files open host paths. The last file replaces the mount of the agent's socket.
    pattern: /\.callPath\b/,
    what: 'path resolution in a launcher',
    doors: [
      ...['inside-program', 'own-program', 'host-program', 'launch', 'log-program'],
      ...['volume-program', 'remount-program', 'hook-program', 'file-program'],
    ].map((name) => `agent/containers/runtime/launcher/${name}.ts`),
  },
]

/** Restrictions on external facilities that are recognized in string literals. */
const textRestrictions: readonly NameRestriction[] = [
  {
    // This matches the units in a regular expression, as in [hms], (s|m|h) or (\d+)d, and in a table.
    pattern:
      /\[[smhdwy]{2,}\][?+*)$]|\((\?:)?(ms|[smhdwy])(\|(ms|[smhdwy]))+\)|\\d[+*)?]+(ms|[mhdwy])[$/]|\b[mh]: (60|3_?600)[\d_]*\b.*\b[smhd]: \d|\b[dw]: .*(86_?400|[dD]ay)/,
    what: 'parsing a duration without readDuration',
    doors: [
      ...['core/base/time.ts', 'core/spec/released-spelling.ts'],
      // These files parse the counts of a retention, and name the units in help texts.
      ...['core/object/volume/storage-labels.ts', 'agent/cli/flags/common-flags.ts'],
    ],
  },
  {
    // This matches the start of such an error in a regular expression or in a call of a string method.
    pattern:
      /(\/\^?\(?|(With|includes|indexOf|replace)\(['`])(wait(s|ing)( for|\|)|task(: |\()|non-zero exit|no suitable node|starting container failed)/,
    what: "parsing a task's error",
    doors: [
      ...['core/object/task-wait.ts', 'core/object/task-failure.ts', 'core/schedule/unplaced.ts'],
      // These files only shorten or reword a text for display.
      ...['agent/cli/tasks/task-errors.ts', 'agent/cli/top/rows.ts'],
    ],
  },
  {
    pattern: /\b(retry|pause|backoff)Ms\w* \* 2\b[ )]*(\*\*|,|$)/i,
    what: 'a backoff without the jitter of net/base/backoff.ts',
    // These retries do not go to the managers.
    doors: [
      'core/',
      'net/overlay/',
      'net/balance/',
      'agent/containers/',
      'agent/volume/backups/',
      'agent/volume/copies/',
      'agent/daemon/repair-loop.ts',
      'agent/worker/worker-host.ts',
    ],
  },
  {
    pattern: /'emptyDirectory'/,
    what: 'deleting a volume without a permit',
    doors: ['agent/volume/access/directory-moves.ts'],
  },
  {
    // Access to a container's root directory is restricted, because the container controls where
    // the paths inside that directory lead.
    pattern: /\/proc\/(self\/fd\/)?\$\{[^}]*\}\/(root|cwd)\b/,
    what: "access to a container's root",
    // The second file only reads the current directory of one of Skep's launchers.
    doors: [
      'agent/containers/runtime/stopped-files.ts',
      'agent/containers/runtime/launcher/launcher.ts',
    ],
  },
]

/**
 * Matches the names that core must not use, because core has no I/O, clock, randomness, asynchrony
 * or locale.
 */
const impure = new RegExp(
  `(?<![.\\w$])(${[
    ...['async', 'await', 'Promise', 'queueMicrotask', 'setTimeout', 'setInterval', 'setImmediate'],
    ...['Date', 'performance', 'process', 'console', 'Buffer', 'crypto', 'fetch', 'globalThis'],
    ...['WeakRef', 'FinalizationRegistry', 'Intl', 'Worker', 'Atomics', 'SharedArrayBuffer'],
  ].join('|')})\\b(?!['"]?\\??:)|\\bMath\\.random\\b|\\.(toLocale\\w+|localeCompare)\\b`,
)

const banned: readonly { readonly pattern: RegExp; readonly why: string }[] = [
  {
    pattern: /\bexport default\b/,
    why: 'use a named export, so that the name is the same in every file',
  },
  { pattern: /\bexport \*/, why: 'list the exported names, so that grep finds them' },
  { pattern: /\b(as|:) any\b|<any>/, why: 'the type any is not allowed' },
  {
    pattern: /\.\.\.\s*\{/,
    why: 'write the fields one by one: the compiler does not check a spread for excess properties',
  },
  {
    pattern:
      /\bt\.(ok|notOk)\((((took|elapsed|longest|slowest|gap)Ms|seconds) [<>]|.*(Date\.now|performance\.now|systemClock\.\w+)\(\) - |.* - (start|started|gone|stopped|killed)Ms [<>])/,
    why: 'do not assert on elapsed time; check order, counts or events, and measure in a benchmark',
  },
  { pattern: /\b(t|test)\.only\b/, why: 'this would skip all other tests' },
  {
    pattern: /\bt\.testdir\b/,
    why: 'its name includes every file of a batch and gets too long; use scratchDirectory',
  },
]

/**
 * Matches the APIs that parse strings as HTML. The web UI must not mention them, so that names and
 * log lines are always rendered as text.
 */
const markupMakers =
  /\b((inner|outer)HTML|insertAdjacentHTML|(set|parse)HTML\w*|createContextualFragment|DOMParser|srcdoc|document\.write\w*)\b/

/** These patterns are also banned in comments. */
const bannedInText: readonly { readonly pattern: RegExp; readonly why: string }[] = [
  { pattern: /@ts-(ignore|nocheck)/, why: 'do not disable type checking' },
  { pattern: /\bstate level \$\{/, why: 'messages use the manual\'s term, "state version"' },
  {
    pattern: /\bFIXME\b|\bXXX\b|\bTODO(?=[:(]|$)(?!\(#\d+\): \S)/,
    why: 'write TODO(#issue): description',
  },
]

/** Tests in these directories must not use timers or sleep. */
const pureTests = ['test/core/', 'test/net/']
const productTops = ['core/', 'net/', 'agent/']
const tops = ['core', 'net', 'agent', 'scripts', 'test']

/** Reads all TypeScript files of the repository. */
export function readSources(root: string): Sources {
  const sources = new Map<string, string>()
  for (const top of tops) {
    if (!existsSync(join(root, top))) continue
    for (const name of readdirSync(join(root, top), { recursive: true, encoding: 'utf8' })) {
      const path = join(top, name)
      // Declaration files describe third-party modules, so the rules do not apply to them.
      if (path.endsWith('.ts') && !path.endsWith('.d.ts'))
        sources.set(path, readFileSync(join(root, path), 'utf8'))
    }
  }
  return sources
}

/** Returns one line for each finding, in the form "path:line: problem", sorted by path. */
export function tidy(sources: Sources): string[] {
  const texts = new Map([...sources].map(([path, text]) => [path, readSourceText(text)]))
  const paths = [...texts.keys()].sort()
  return [
    ...paths.flatMap((path) => checkFile(path, present(texts, path))),
    ...cycles(texts),
    ...unreached(texts),
    ...brokenImports(texts),
    ...blockingCalls(texts),
  ]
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
    ...checkLoosePatterns(path, text),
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
    findings.push(`${path}:1: index.ts: name the file after its contents`)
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
    // These two files contain the banned patterns themselves.
    if (path !== 'scripts/test/tidy.ts' && path !== 'test/tidy.test.ts') {
      for (const { pattern, why } of bannedInText)
        report(pattern.exec(text.lines[index] ?? ''), why)
    }
    if (path.startsWith('agent/web-ui/browser/')) {
      report(markupMakers.exec(text.lines[index] ?? ''), 'do not build HTML from strings; use h()')
    } else if (productTops.some((top) => path.startsWith(top))) {
      const why =
        'a Unicode class adds a millisecond to every start; move the pattern into its function'
      report(/^(export )?const \w+ = \/.*\\[pP]\{/.exec(text.lines[index] ?? ''), why)
    }
    if (path !== 'net/native/garbage.ts') {
      report(/\bglobal(This)?\.gc\b/.exec(code), 'gc is not exposed; use collectGarbage')
    }
    if (path !== 'test/support/fast-check.ts') {
      const why = 'import test/support/fast-check.ts, which fixes the seed'
      report(/^import .* from 'fast-check'/.exec(text.lines[index] ?? ''), why)
    }
    if (path.endsWith('.test.ts')) {
      const why = 'the runner limits the time of a file, and a lower limit fails on a slow machine'
      report(/\bt\.setTimeout\(|\{ timeout: \d[\d_]* \}(?!\))/.exec(code), why)
    }
    if (pureTests.some((directory) => path.startsWith(directory))) {
      report(
        /(?<![.\w])(setTimeout|setInterval|sleep)\(/.exec(code),
        'these tests must not use timers or sleep',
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
      report(`core must be pure and cannot use ${named[0]}`)
      return
    }
    // A line that contains only a comment is ignored.
    const whole = code.trim() === '' ? '' : (text.lines[index] ?? '')
    const found = [
      ...nameRestrictions.map((door) => ({ ...door, match: door.pattern.exec(code) })),
      ...textRestrictions.map((door) => ({ ...door, match: door.pattern.exec(whole) })),
    ]
    for (const { match, what, doors } of found) {
      if (match === null || isOneOf(path, doors)) continue
      const rule =
        doors.length > 0 ? `allowed only in ${doors.join(', ')}` : 'not allowed; use the logger'
      report(`${match[0]}: ${what} is ${rule}`)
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
  const doors = moduleRestrictions[target] ?? moduleRestrictions[packageOf(target)]
  // Type imports from Node are erased at run time, and the isIP functions only inspect a string.
  const isPure =
    target === 'node:net' && names.length > 0 && names.every((name) => /^isIP/.test(name))
  const isHarmless = (isPure || (isType && target.startsWith('node:'))) && !path.startsWith('core/')
  if (isHarmless || doors?.includes(path) === true) return []
  if (doors !== undefined) return [`${target} may be imported only by ${doors.join(', ')}`]
  if (path.startsWith('core/')) return [`core must be pure and cannot import ${target}`]
  return target.startsWith('node:')
    ? []
    : [`${target} is not in the table of modules; list the file that may import it`]
}

/**
 * Returns the directory whose import rule applies: core/store for core/store/x/y.ts, unless
 * core/store/x has its own row, and agent for agent/main.ts.
 */
function directoryOf(path: string): string {
  const names = dirname(path).split('/')
  const own = names.slice(0, 3).join('/')
  return own in mayImport ? own : names.slice(0, 2).join('/')
}

/** Returns the package of an import path, such as @scope/name for @scope/name/part. */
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

/** Returns the relative imports of a file as paths from the repository's root. */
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

/**
 * Finds import cycles. Type-only imports count, because no file in a cycle can be understood
 * without the others.
 */
function cycles(texts: ReadonlyMap<string, SourceText>): string[] {
  const done = new Set<string>()
  const found: string[] = []
  function visit(path: string, trail: readonly string[]): void {
    // The simulator's world, hosts and clients call each other, as real machines do over a network.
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

/**
 * The only files that give the daemon's main thread synchronous file access, with the reasons. Other
 * code uses node:fs/promises, or agent/base/path-process.ts for a path that a user has supplied.
 */
const mayBlock: Readonly<Record<string, string>> = {
  'net/linux/kernel-files.ts': 'the kernel keeps these files in memory',
  'agent/base/startup-files.ts': 'nothing waits yet, and a later call is logged',
  'agent/base/shared-file.ts': 'the kernel keeps the inode of an open local file in memory',
  'agent/volume/stores/file-contents.ts': 'the main thread passes only files in memory',
  'net/base/assets.ts': 'it reads files only when the agent runs from source',
}

/** Finds synchronous file access and programs in the code that the daemon's main thread can load. */
function blockingCalls(texts: ReadonlyMap<string, SourceText>): string[] {
  const reached = new Set(['agent/daemon/run-daemon.ts'])
  for (const path of reached) {
    for (const next of targetsOf(texts, path, { withTypes: false })) reached.add(next)
  }
  return [...reached].flatMap((path) =>
    (path in mayBlock ? [] : (texts.get(path)?.imports ?? []))
      .filter(({ path: target, isType }) => !isType && /^node:(fs|child_process)$/.test(target))
      .flatMap(({ line, names }) =>
        // Closing a descriptor does not wait, unless it is the last one of a deleted file.
        (names.length === 0 ? ['*'] : names)
          .filter((name) => name === '*' || (name.endsWith('Sync') && name !== 'closeSync'))
          .map(
            (name) =>
              `${path}:${line}: ${name} blocks the daemon's main thread; see mayBlock in scripts/test/tidy.ts`,
          ),
      ),
  )
}

const exportPattern =
  /^export (?:declare )?(?:async )?(?:abstract )?(?:function\*?|class|const|let|interface|type) (\w+)|^export (?:type )?\{([^}]*)\}/gm

/**
 * Finds imports in tests that refer to a missing file or export. The compiler does not check the
 * tests.
 */
function brokenImports(texts: ReadonlyMap<string, SourceText>): string[] {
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
      if (text === undefined) return [`${path}:${line}: ${to} does not exist`]
      const lost = importedNames(names).filter((name) => !exportsOf(to, text).has(name))
      return lost.map((name) => `${path}:${line}: ${to} does not export ${name}`)
    }),
  )
}

/** Returns the original names in an import list, such as A and b for `type A, b as c`. */
function importedNames(words: readonly string[]): readonly string[] {
  if (words.includes('*')) return []
  return words.filter((word, at) => word !== 'type' && word !== 'as' && words[at - 1] !== 'as')
}

/** Finds files that are never loaded by the agent, a test or a script. */
function unreached(texts: ReadonlyMap<string, SourceText>): string[] {
  const isEntry = (path: string): boolean =>
    path === 'agent/main.ts' ||
    path === 'agent/executable.ts' ||
    path === 'agent/client/run-client.ts' ||
    path === 'agent/web-ui/browser/page.ts' ||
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
