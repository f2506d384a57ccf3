// Runs command lines as a user's shell does, on hosts whose `docker` is whatever is tried: docker's CLI
// or ours, asking a real Swarm or our agent. What they print can then be compared.

import { execFileSync } from 'node:child_process'
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { type Ended, run } from '../../../scripts/process.ts'
import { agentCommand } from '../../support/agent.ts'
import type { Host } from '../../support/lab.ts'
import { requestJson } from '../../support/unix-http.ts'
import { waitFor } from '../../support/wait.ts'
import type { Step } from './transcript.ts'

const settledMs = 800
const settleTimeoutMs = 30_000
const lineTimeoutMs = 45_000
/** Other lines say the same whatever the tasks do. */
const asksForState = /\b(service|node|stack) (ps|ls|logs|services)\b|--pretty/

/** A host of the transcript: its machine, and who answers there. */
export interface Player {
  readonly machine: Host
  readonly socket: string
  /** After `poweron`. */
  readonly start: () => Promise<void>
}

export type Client = 'docker' | 'agent'

/** Runs the steps one after the other, on n1, n2, ...; returns them with what was printed. */
export async function replay(
  players: readonly Player[],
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
      // A manager wrote to the service between the client's reading and its writing: as in a Swarm.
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
  readonly player: Player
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

/** Standard output, then standard error after marks, then how it ended. */
function linesOf({ stdout, stderr, code, timedOut }: Ended): string {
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

/** Waits until the tasks have stood still for a moment; those that fail for ever are not waited for. */
async function settle([first]: readonly Player[]): Promise<void> {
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
