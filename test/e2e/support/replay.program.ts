// Runs the command lines of a transcript and says what our answers have different from a real
// Swarm's. A transcript is text of this form, as --record writes it:
//
//   [n1]$ docker service ls
//   ID        NAME      MODE      REPLICAS   IMAGE     PORTS
//   2> what the command wrote to its standard error
//   (exit status 1)
//
//   node replay.program.ts FILE...            on five nodes of ours, by docker's CLI and by agent's
//   node replay.program.ts --agent FILE...    by one of them: --agent or --docker
//   node replay.program.ts --record FILE...   on a Swarm of five: its words replace those in the file
//
// One that asks for the state waits until no task is on its way any more, unless it ends in
// `# at once`. `tty` in front of a command gives it a terminal; `poweroff` and `poweron` are the
// host's. Ours are kept beside the file, as FILE.docker and FILE.agent. Needs root.

import { readFileSync, writeFileSync } from 'node:fs'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { type Lab, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { formCluster } from './cluster.ts'
import { type Client, type Player, replay } from './replay.ts'
import { differences, readTranscript, writeTranscript } from './transcript.ts'

const managers = 3
const workers = 2

async function formSwarm(lab: Lab): Promise<readonly Player[]> {
  const engines = await Promise.all(lab.hosts.map((host) => startEngine(host)))
  await Promise.all(engines.map(importTestImages))
  const [first, ...others] = engines
  if (first === undefined) throw new Error('the lab has no host')
  const ask = (...args: readonly string[]) => mustDocker({ host: first.url }, ...args)
  await ask('swarm', 'init', '--advertise-addr', first.host.address)
  for (const [index, engine] of others.entries()) {
    const { name, address } = engine.host
    const token = await ask(
      'swarm',
      'join-token',
      '-q',
      index + 1 < managers ? 'manager' : 'worker',
    )
    const where = ['--advertise-addr', address, `${first.host.address}:2377`]
    await mustDocker({ host: engine.url }, 'swarm', 'join', '--token', token, ...where)
    await waitFor({ what: `${name} in the Swarm`, timeoutMs: 30_000 }, async () => {
      const list = await ask('node', 'ls', '--format', '{{.Hostname}} {{.Status}}')
      return list.includes(`${name} Ready`)
    })
  }
  return engines.map((engine) => ({
    machine: engine.host,
    socket: engine.socket,
    start: () => engine.start(),
  }))
}

async function formOurs(lab: Lab): Promise<readonly Player[]> {
  const { agents, engines } = await formCluster(lab, { managers, workers })
  return agents.map((agent, index) => ({
    machine: agent.host,
    socket: agent.socket,
    start: async () => {
      await engines[index]?.start()
      await agent.start()
    },
  }))
}

async function compare(players: readonly Player[], file: string, client: Client): Promise<void> {
  const steps = readTranscript(readFileSync(file, 'utf8'))
  const played = await replay(players, client, steps)
  writeFileSync(`${file}.${client}`, writeTranscript(played))
  for (const [index, { host, line, text }] of played.entries()) {
    const different = differences(steps[index]?.text ?? '', text)
    if (different !== '') console.log(`${file}, by ${client}\n[${host}]$ ${line}\n${different}`)
  }
}

const files = process.argv.slice(2).filter((word) => !word.startsWith('--'))
const [mode = ''] = process.argv.slice(2).filter((word) => word.startsWith('--'))
const isRecording = mode === '--record'
const clients = (['docker', 'agent'] as const).filter((name) => mode === '' || mode === `--${name}`)
const lab = await openLab({ hosts: managers + workers })
try {
  const players = await (isRecording ? formSwarm(lab) : formOurs(lab))
  for (const file of files) {
    if (isRecording) {
      const steps = readTranscript(readFileSync(file, 'utf8'))
      writeFileSync(file, writeTranscript(await replay(players, 'docker', steps)))
    } else {
      for (const client of clients) await compare(players, file, client)
    }
  }
} finally {
  lab.close()
}
