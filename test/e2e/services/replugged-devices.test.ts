// Unplugs a real device under containers on both runtimes, and reads it again after it has returned.
// n1 is the manager, n2 has the built-in runtime, and n3 has Docker.

import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { LoopDevice } from '../../support/loop-device.ts'
import { hasAllVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'
import { web1 } from '../support/one-node.ts'

const lab = await openLab({ hosts: 3 })
const stick = new LoopDevice(lab.directory)
t.teardown(() => stick.close())
t.teardown(() => lab.close())
const [manager, ...boxes] = await Promise.all([
  startAgent(lab.host(0), {}),
  startAgent(lab.host(1), {}),
  startEngine(lab.host(2)).then((engine) => startAgent(lab.host(2), { engine })),
])
await manager.mustCli('swarm', 'init')
const token = await manager.mustCli('token', 'worker', '-q')
await Promise.all(boxes.map((box) => importImage(box, webImage('1.0'))))
await Promise.all(boxes.map((box) => box.mustCli('join', token)))
const output = join(lab.directory, 'output')
mkdirSync(output)

/** Returns a service that keeps copying the device's first line to a file. */
function reader(onError: string, { volumes = [], ...settings }: Record<string, unknown>): object {
  const script = `while :; do head -n1 /dev/stick | grep . >>/out/$$NAME || ${onError}; sleep 0.5; done`
  return {
    image: web1,
    entrypoint: ['sh', '-c', script],
    environment: { NAME: '{{.Service.Name}}.{{.Node.Hostname}}' },
    network_mode: 'none',
    stop_grace_period: '0s',
    volumes: [`${output}:/out`, volumes].flat(),
    deploy: { mode: 'global', placement: { constraints: ['node.role==worker'] } },
    ...settings,
  }
}

const devices = [{ source: stick.path, target: '/dev/stick' }]
const services = {
  stays: reader('true', { devices }),
  exits: reader('exit 1', { devices, restart: 'no' }),
  // Docker cannot start a privileged container on a test machine that lacks a capability.
  privileged: reader('true', {
    devices,
    privileged: true,
    deploy: { placement: { constraints: ['node.hostname==n2'] } },
  }),
  bound: reader('exit 1', {
    volumes: [{ type: 'bind', ...devices[0] }],
    device_cgroup_rules: ['b 7:* r'],
  }),
}

async function awaitRead(text: string): Promise<void> {
  const findLate = (): readonly string[] =>
    Object.keys(services)
      .flatMap((name) =>
        (name === 'privileged' ? ['n2'] : ['n2', 'n3']).map((node) =>
          join(output, `a_${name}.${node}`),
        ),
      )
      .filter((path) => !existsSync(path) || !readFileSync(path, 'utf8').includes(text))
  const describe = (): string => [...findLate(), ...boxes.map((box) => box.log())].join('\n')
  await waitFor({ what: text, timeoutMs: 100_000, describe }, async () => findLate().length === 0)
}

async function awaitStatus(agent: typeof manager, pattern: RegExp): Promise<void> {
  let last = ''
  await waitFor({ what: `${pattern}`, timeoutMs: 100_000, describe: () => last }, async () => {
    last = (await agent.cli('status')).stdout
    return pattern.test(last)
  })
}

t.test('containers can read a device whose name contains a colon', async () => {
  stick.connect('first', 'new')
  const path = join(lab.host(0).directory, 'compose.yaml')
  writeFileSync(path, JSON.stringify({ services }, null, 1))
  await manager.mustCli(...'stack deploy -d --resolve-image never -c'.split(' '), path, 'a')
  await awaitRead('first')
})

t.test(
  'a device works again under a new number, without a manager or a running agent',
  async () => {
    await manager.kill()
    await stick.unplug()
    await Promise.all(
      boxes.map((box) => awaitStatus(box, /a_stays on n.: the device \S+ is absent/)),
    )
    await Promise.all(boxes.map((box) => box.kill()))
    stick.connect('second', 'new')
    await Promise.all(boxes.map((box) => box.start()))
    await awaitRead('second')
  },
)

if (hasAllVariants()) {
  t.test('a manager reports an absent device, which then returns under its number', async (t) => {
    await manager.start()
    await awaitStatus(manager, /no problems/i)
    await stick.unplug()
    await awaitStatus(manager, /a_stays on n.: the device \S+ has been absent for more than/)
    stick.connect('third', 'same')
    await awaitRead('third')
    await awaitStatus(manager, /no problems/i)
    t.match(await manager.mustCli('service', 'ps', '--no-trunc', 'a_stays'), /was reconnected/)
  })
}
