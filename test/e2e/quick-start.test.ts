// Follows the README's quick start in the networks that users have, without any address flags.
//
//   n1  the manager, a cloud VM behind one-to-one NAT, on the built-in runtime
//   n2  a worker behind a shop's router, on Docker
//   n3  a worker behind another shop's router with the same private address, on the built-in runtime

import { readFileSync } from 'node:fs'
import t from 'tap'
import { waitFor } from '../support/wait.ts'
import { followPage, openReaderStage } from './support/reader-stage.ts'

const [manager, onDocker, builtIn] = [1, 2, 3]
const workers = [onDocker, builtIn]
const welcome = /Welcome to nginx/

const stage = await openReaderStage(t, { hosts: 3, farHosts: 0, withoutEngine: ['n1', 'n3'] })
stage.host(manager).putBehindNat('cloud')
for (const worker of workers) stage.host(worker).putBehindNat('shop')
const { publicAddress, lab } = stage.host(manager)

const readme = readFileSync(`${import.meta.dirname}/../../README.md`, 'utf8')
const quickStart = readme.split(/^## /m).find((section) => section.startsWith('Quick start')) ?? ''
const image = /nginx:\S+/.exec(quickStart)?.[0]
let joinCommand = ''

/** Runs a command line once, and returns its output. Throws if it fails. */
async function type(machine: number, line: string): Promise<string> {
  const { code, stdout } = await stage.shell(`set -eo pipefail; cd; ${line}`, machine)
  if (code !== 0) throw new Error(`n${machine}$ ${line} exited with ${code}:\n${stdout}`)
  return stdout.trim()
}

function awaitOutput(machine: number, line: string, pattern: RegExp): Promise<string> {
  return stage.shellUntil(`${pattern} from ${line}`, line, (text) => pattern.test(text), machine)
}

await t.test("the commands of the README's quick start succeed on a cloud VM", async (t) => {
  joinCommand =
    /^ *(?:sudo )?(agent join SWMTKN-.*)$/m.exec(await followPage(t, stage, quickStart))?.[1] ?? ''
  t.match(joinCommand, /^agent join SWMTKN-\S+$/, '"agent init" prints a command without flags')
})

await t.test('the printed join command fails, and asks for the public address', async (t) => {
  await Promise.all(
    workers.map(async (worker) => {
      await type(worker, 'sudo install agent /usr/bin/')
      const { code, stdout } = await stage.shell(`sudo ${joinCommand}`, worker)
      t.equal(code, 1)
      t.match(stdout, /\bNAT\b/)
      t.match(stdout, /agent join \S+ PUBLIC-ADDRESS/)
    }),
  )
})

await t.test('a worker is ready as soon as it has joined through the public address', async (t) => {
  for (const worker of workers) {
    await type(worker, `sudo ${joinCommand} ${publicAddress}`)
    const format = '{{.Status.State}}'
    t.equal(await type(manager, `sudo agent node inspect -f '${format}' n${worker}`), 'ready')
  }
})

// The remaining cases need the workers, and would only wait for their time limits.
if (t.passing()) {
  await t.test(
    'containers on the workers reach each other while the manager has no task',
    async (t) => {
      await type(manager, 'sudo agent service rm web')
      await type(manager, 'sudo agent network create --driver overlay shops')
      await Promise.all(
        workers.map((worker) =>
          type(
            manager,
            `sudo agent service create -d --name web${worker} --constraint node.hostname==n${worker} \
            --network shops -p 808${worker}:80 ${image} sh -c 'echo started on n${worker}; exec /nginx'`,
          ),
        ),
      )
      await awaitOutput(manager, 'sudo agent container ls --quiet | wc -l', /^0$/m)
      for (const [from, to] of [workers, workers.toReversed()]) {
        const request = `sudo agent exec web${from}.1 timeout 3 wget -qO- http://web${to}`
        t.match(await awaitOutput(manager, request, welcome), welcome)
      }
      const names = "docker ps --format '{{.Names}}'"
      t.match(await type(onDocker, names), /^web2\.1\./, 'Docker runs the task on n2')
    },
  )

  await t.test(
    "the published ports answer at the manager's public address and on the workers",
    async (t) => {
      for (const port of workers.map((worker) => `808${worker}`)) {
        const curl = ['curl', '-sS', '--noproxy', '*', '--max-time', '3']
        await waitFor({ what: `page at ${publicAddress}:${port}`, timeoutMs: 60_000 }, async () => {
          const { stdout, stderr } = await lab.runOnSwitch([
            ...curl,
            `http://${publicAddress}:${port}`,
          ])
          if (!welcome.test(stdout)) throw new Error(stdout + stderr)
          return true
        })
        for (const worker of workers) {
          const request = `curl -sS --max-time 3 http://${stage.host(worker).address}:${port}`
          t.match(await awaitOutput(worker, request, welcome), welcome)
        }
      }
    },
  )

  await t.test('the manager shows the logs of tasks on the workers', async (t) => {
    for (const worker of workers) {
      t.match(await type(manager, `sudo agent service logs web${worker}`), `started on n${worker}`)
    }
  })

  await t.test('the status reports no problems on any node', async (t) => {
    await awaitOutput(manager, 'sudo agent status', /no problems/)
    for (const machine of [manager, ...workers])
      await t.resolves(type(machine, 'sudo agent status'))
  })
}
