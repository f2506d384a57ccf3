// Runs command lines in a shell and records their output for comparison. The `docker` command in
// that shell is either the docker CLI or the agent's CLI, connected to either a real Swarm or an
// agent.

import { execFileSync } from 'node:child_process'
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { type ProcessResult, run } from '../../../scripts/process.ts'
import { agentCommand } from '../../support/agent.ts'
import type { Host } from '../../support/lab.ts'
import { requestJson } from '../../support/unix-http.ts'
import { waitFor } from '../../support/wait.ts'
import type { Step } from './transcript.ts'

const settledMs = 800
const settleTimeoutMs = 30_000
const lineTimeoutMs = 45_000
/** Matches the commands whose output depends on the state of tasks. */
const asksForState = /\b(service|node|stack) (ps|ls|logs|services)\b|--pretty/

/** A host in the transcript, with the API socket that its commands use. */
export interface ReplayHost {
  readonly machine: Host
  readonly socket: string
  /** Starts the host's daemons after `poweron`. */
  readonly start: () => Promise<void>
}

export type Client = 'docker' | 'agent'

/** Runs the steps in order on their hosts, and returns the steps with their output. */
export async function replay(
  players: readonly ReplayHost[],
  client: Client,
  steps: readonly Step[],
): Promise<readonly Step[]> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-replay-'))
  try {
    for (const [index, { socket }] of players.entries()) {
      writeScripts(join(directory, `n${index + 1}`), {
        docker: client === 'docker' ? byDocker(socket) : byAgent(socket),
        tty: 'exec script -qec "$*" /dev/null',
      })
    }
    const played: Step[] = []
    for (const { host, line } of steps) {
      const player = players[Number(host.slice(1)) - 1]
      if (player === undefined) throw new Error(`${line}: there is no host ${host}`)
      if (asksForState.test(line) && !line.endsWith('# at once')) await settle(players)
      const ask = (): Promise<string> => textOf({ line, host, player, directory })
      const text = await ask()
      // As in Swarm, an update fails if a manager changed the service after the client read it, so
      // retry once.
      played.push({ host, line, text: text.includes('out of sequence') ? await ask() : text })
    }
    return played
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

function writeScripts(directory: string, scripts: Readonly<Record<string, string>>): void {
  mkdirSync(directory)
  for (const [name, script] of Object.entries(scripts)) {
    writeFileSync(join(directory, name), `#!/bin/sh\n${script}\n`)
    chmodSync(join(directory, name), 0o755)
  }
}

function byDocker(socket: string): string {
  const path = execFileSync('which', ['docker'], { encoding: 'utf8' }).trim()
  return `exec ${path} -H unix://${socket} "$@"`
}

function byAgent(socket: string): string {
  return `AGENT_HOST=unix://${socket} exec ${agentCommand().join(' ')} "$@"`
}

async function textOf(plan: {
  readonly line: string
  readonly host: string
  readonly player: ReplayHost
  readonly directory: string
}): Promise<string> {
  const { line, host, player, directory } = plan
  if (line === 'poweroff') {
    await player.machine.powerOff()
    return ''
  }
  if (line === 'poweron') {
    await player.machine.powerOn()
    await player.start()
    return ''
  }
  const path = `${join(directory, host)}:${process.env['PATH']}`
  const ended = await run('bash', ['-c', line], {
    timeoutMs: lineTimeoutMs,
    cwd: directory,
    env: { ...process.env, PATH: path, DOCKER_CONFIG: directory, DOCKER_CLI_HINTS: 'false' },
  })
  return linesOf(ended)
}

/**
 * Formats a result as standard output, then standard error prefixed with "2> ", then the exit
 * status.
 */
function linesOf({ stdout, stderr, code, timedOut }: ProcessResult): string {
  const whole = (text: string): string => (text === '' || text.endsWith('\n') ? text : `${text}\n`)
  const exit = timedOut ? '(no end)\n' : code === 0 ? '' : `(exit status ${code})\n`
  return whole(stdout) + whole(stderr).replace(/^(?=.*\n)/gm, '2> ') + exit
}

interface TaskJson {
  readonly ID: string
  readonly DesiredState: string
  readonly Status: { readonly State: string }
}

interface ServiceJson {
  readonly UpdateStatus?: { readonly State: string }
}

/** Waits until no task has changed state for a moment. Gives up silently if tasks keep failing. */
async function settle([first]: readonly ReplayHost[]): Promise<void> {
  const socket = first?.socket ?? ''
  let [last, since] = ['', Date.now()]
  const isQuiet = async (): Promise<boolean> => {
    const tasks = (await requestJson({ socket, path: '/tasks' })) as readonly TaskJson[]
    const services = (await requestJson({ socket, path: '/services' })) as readonly ServiceJson[]
    const isMoving =
      tasks.some(({ DesiredState: desired, Status }) => {
        return desired === 'running' && /new|assigned|accepted|prep|starting/.test(Status.State)
      }) || services.some(({ UpdateStatus }) => /updating|started/.test(UpdateStatus?.State ?? ''))
    const now = JSON.stringify(tasks.map(({ ID, Status }) => [ID, Status.State]))
    if (now !== last || isMoving) [last, since] = [now, Date.now()]
    return Date.now() - since >= settledMs
  }
  const limit = { what: 'rest', timeoutMs: settleTimeoutMs, everyMs: 150 }
  await waitFor(limit, isQuiet).catch(() => undefined)
}
