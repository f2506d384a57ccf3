// The neighbor is a machine in 10.0.1.0/24 that is not a node, like an administrator's bastion host. The
// nodes reach it through their default routes, so they cannot see that its subnet is in use. It and
// every node serve their own names, which shows that the right machine has answered.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Lab } from '../../support/lab.ts'
import { addCable, configure, ip, runIn } from '../../support/lab-commands.ts'
import { waitFor } from '../../support/wait.ts'
import type { Machine } from '../machine.ts'

const [address, gateway] = ['10.0.1.4', '10.0.1.1']
const port = 2222
/** The limit allows for a lost packet. A route that Skep has taken does not return automatically. */
const timeoutMs = 20_000

/** Starts the neighbor, and lets each machine start its server at boot. */
export function addNeighbor(lab: Lab, machines: readonly Machine[]): void {
  const own = { namespace: lab.namespace('neighbor'), device: 'eth0' }
  const router = { namespace: lab.namespace('sw'), device: 'neighbor' }
  ip('netns', 'add', own.namespace)
  addCable(own, router)
  configure(router, gateway)
  configure(own, address, gateway)
  runIn(own.namespace, 'sh', '-ec', serverScript(lab, 'neighbor'))
  for (const machine of machines) machine.bootHook += `\n${serverScript(lab, machine.name)}`
}

/** Requires that the machine reaches the neighbor and, unless its router admits nothing, the reverse. */
export async function requireNeighbor({ host, name, entrance }: Machine): Promise<void> {
  await awaitName('neighbor', `on ${name}`, () => host.fetch(`http://${address}:${port}/name`))
  if (entrance.enter.length > 0) return
  const enter = ['nsenter', `--net=/run/netns/${host.lab.namespace('neighbor')}`, '--']
  const curl = [
    'curl',
    '-sS',
    '--noproxy',
    '*',
    '-m',
    '5',
    `http://${entrance.address}:${port}/name`,
  ]
  await awaitName(name, 'on the neighbor', async () => {
    const { stdout, stderr } = await host.lab.runOnSwitch([...enter, ...curl])
    return stdout + stderr
  })
}

async function awaitName(name: string, where: string, ask: () => Promise<string>): Promise<void> {
  await waitFor({ what: `response from ${name} ${where}`, timeoutMs, everyMs: 1_000 }, async () => {
    const response = await ask()
    if (response !== name) throw new Error(response)
    return true
  })
}

function serverScript(lab: Lab, name: string): string {
  const directory = join(lab.directory, `www-${name}`)
  mkdirSync(directory)
  writeFileSync(join(directory, 'name'), name)
  return `busybox httpd -p ${port} -h '${directory}'`
}
