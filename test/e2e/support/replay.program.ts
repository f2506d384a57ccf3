// Runs the commands of a transcript and prints how Skep's output differs from that of a real Swarm.
// A transcript has the following format, which --record writes:
//
//   [n1]$ docker service ls
//   ID        NAME      MODE      REPLICAS   IMAGE     PORTS
//   2> the command's standard error
//   (exit status 1)
//
//   node replay.program.ts FILE...            runs on five Skep nodes, with both CLIs
//   node replay.program.ts --agent FILE...    uses only one CLI (--agent or --docker)
//   node replay.program.ts --record FILE...   runs on five Swarm nodes and overwrites the file
//
// A command that queries state first waits for all tasks to settle, unless it ends with `# at
// once`. The prefix `tty` gives a command a terminal, and `poweroff` and `poweron` control the
// host. Skep's output is saved as FILE.docker and FILE.agent. The program must run as root.

import { readFileSync, writeFileSync } from 'node:fs'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { type Lab, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { formCluster } from './cluster.ts'
import { type Client, type ReplayHost, replay } from './replay.ts'
import { differences, readTranscript, writeTranscript } from './transcript.ts'

const managers = 3
const workers = 2

async function formSwarm(lab: Lab): Promise<readonly ReplayHost[]> {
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

async function formOurs(lab: Lab): Promise<readonly ReplayHost[]> {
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

async function compare(
  players: readonly ReplayHost[],
  file: string,
  client: Client,
): Promise<void> {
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
