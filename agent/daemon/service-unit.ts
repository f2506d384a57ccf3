// Generates the text of the agent's systemd unit.

import { sha256 } from '../../net/secure/crypto.ts'

export const unitName = 'skep.service'
export const unitPath = `/etc/systemd/system/${unitName}`
/** The file in which the unit records an abnormal end of the agent (see crash-record.ts). */
export const unitResultPath = '/run/skep.result'

/**
 * The daemon's environment. A single malloc arena saves 3 MB in an idle agent (21 MB instead of 24
 * MB), because per-thread arenas retain freed memory.
 */
export const daemonEnvironment = { MALLOC_ARENA_MAX: '1' } as const

/**
 * The SHA-256 digests of the systemd units that earlier releases wrote. The ExecStart line is not
 * included in the digest.
 */
const formerDigests: readonly string[] = [
  '98512f8168ca0d175fcea7fa90bc9cb76ac76a934e09f713ff5091ac2ef86f1c',
  'df31610317ab954cf252d7b29a24b4ea7fa744472086e7321ea54fd83782b09a',
]

/** Returns the text of the unit. `command` is the daemon's complete command line. */
export function unitText(command: readonly string[]): string {
  return unitWith(`ExecStart=${command.map(quote).join(' ')}`)
}

/**
 * Converts a systemd unit from an earlier release to the current version, and keeps the unit's
 * command line. Returns undefined if the unit is current or the user has edited it.
 */
export function renewedUnit(text: string): string | undefined {
  const start = /^ExecStart=.*$/m.exec(text)?.[0]
  if (start === undefined) return undefined
  const digest = Buffer.from(sha256(Buffer.from(text.replace(start, '')))).toString('hex')
  return formerDigests.includes(digest) ? unitWith(start) : undefined
}

/** Derives the ExecReload line, which runs `agent restart` for the same executable and socket. */
function reloadLine(start: string): string {
  const words: readonly string[] =
    start.slice('ExecStart='.length).match(/"(?:[^"\\]|\\.)*"|\S+/g) ?? []
  const program = words.slice(0, Math.max(1, words.indexOf('daemon')))
  const socket = words.filter(
    (word, at) => /^"?--socket(=|$)/.test(word) || words[at - 1] === '--socket',
  )
  return `ExecReload=${[...program, 'restart', ...socket].join(' ')}`
}

function unitWith(start: string): string {
  const environment = Object.entries(daemonEnvironment).map(
    (pair) => `Environment=${pair.join('=')}`,
  )
  return `[Unit]
Description=Skep, container orchestrator for small clusters
# During a shutdown, these units stop after the agent has stopped the containers.
After=network-online.target remote-fs.target docker.service
Wants=network-online.target

[Service]
${start}
${reloadLine(start)}
# The next run of the agent reports an abnormal end in "agent status".
ExecStopPost=-/bin/sh -c '[ $$SERVICE_RESULT = success ] || echo $$SERVICE_RESULT $$EXIT_STATUS >${unitResultPath}'
${environment.join('\n')}
Restart=always
RestartSec=1
# This limit applies to the startup. The running agent shortens it, usually to 30 s.
WatchdogSec=300
# Containers keep running without the agent, which adopts them when it starts again.
KillMode=process
# Only during a shutdown, the agent stops the containers and waits for their grace periods.
TimeoutStopSec=90
# Heartbeats take priority over other services such as udev, which is busy while containers start.
CPUWeight=1000
LimitNOFILE=1048576
# Containers inherit this limit, and have their own limit on the number of processes.
LimitNPROC=infinity
# The agent's memory holds the cluster's keys, and a core dump would write them to the disk.
LimitCORE=0
TasksMax=infinity
# Delegation keeps the service running if the OOM killer ends one of its other processes (OOMPolicy).
Delegate=yes
# The OOM killer chooses containers, which have their own score, before the agent.
OOMScoreAdjust=-500

[Install]
WantedBy=multi-user.target
`
}

/** Quotes an argument for systemd, which splits at spaces and expands % and $. */
function quote(word: string): string {
  const escaped = word.replaceAll('%', '%%').replaceAll('$', '$$$$')
  return /[\s"'\\]/.test(escaped) ? `"${escaped.replace(/["\\]/g, '\\$&')}"` : escaped
}
