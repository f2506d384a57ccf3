// Tests 32-bit images, tmpfs options and SELinux labels on both runtimes. The nodes n2 and n4 have
// Docker. The nodes n3 and n4 join after the registry has stopped, so they must copy the images.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { canRun32BitPrograms } from '../../../net/linux/programs-32.ts'
import { hasSelinux } from '../../../net/linux/selinux.ts'
import { composeRoot } from '../../../scripts/lab/engines.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { switchAddress } from '../../support/web/pebble.ts'
import { Site } from '../support/compose-sites.ts'

const skip =
  (process.arch !== 'x64' || !canRun32BitPrograms() || hasSelinux()) &&
  'needs 32-bit x86 without SELinux'
const registryHost = `${switchAddress}:5000`
const service = (name: string, more: object = {}): object => ({
  image: `${registryHost}/${name}:1`,
  command: ['/bin/sleep', '1d'],
  network_mode: 'host',
  deploy: { mode: 'global' },
  ...more,
})
const services = {
  native: service('both', {
    tmpfs: ['/a:defaults,nodiratime,strictatime,dirsync,exec,rshared,size=1m,nr_inodes=99,uid=7'],
    security_opt: ['label=type:container_runtime_t'],
  }),
  chosen: service('both', { platform: 'linux/386' }),
  unpinned: service('narrow', { platform: 'linux/386', pull_policy: 'missing' }),
  single: service('single'),
}

await t.test('each node runs the platform that a service needs', { skip }, async (t) => {
  const lab = await openLab({ hosts: 4, root: await composeRoot() })
  t.teardown(() => lab.close())
  const program = join(import.meta.dirname, '../../support/programs/platform-registry.program.ts')
  const registry = lab.startOnSwitch('registry', [process.execPath, program, switchAddress])
  const options = { flags: ['--insecure-registry', registryHost], env: { NO_PROXY: switchAddress } }
  const start = async (at: number): Promise<Agent> => {
    const host = lab.host(at)
    return startAgent(
      host,
      at % 2 === 0 ? options : { ...options, engine: await startEngine(host, options) },
    )
  }
  const agents = await Promise.all([start(0), start(1), start(2), start(3)])
  const [n1, n2, ...later] = agents
  const site = new Site('Skep', agents)
  const check = async (count: number): Promise<void> => {
    for (const name of Object.keys(services)) {
      await waitFor(
        { what: `${count} containers of ${name}`, timeoutMs: 60_000 },
        async () => (await site.containers('edge', name)).length === count,
      ).catch(async (cause: unknown) => {
        throw new Error(await n1.mustCli('stack', 'ps', '--no-trunc', 'edge'), { cause })
      })
      for (const { host, shell } of await site.containers('edge', name)) {
        t.equal(
          await shell('/bits'),
          name === 'native' ? '64 bits' : '32 bits',
          `${name} on ${host.name}`,
        )
      }
    }
  }
  await n1.mustCli('init', '--acme', 'off')
  const token = await n1.mustCli('token', 'worker', '-q')
  await n2.mustCli('join', token)
  await waitFor({ what: 'the registry', timeoutMs: 60_000 }, async () =>
    registry.log().includes('listening'),
  )
  mkdirSync(n1.host.pathOf('/srv/edge'))
  writeFileSync(n1.host.pathOf('/srv/edge/compose.yaml'), JSON.stringify({ services }))
  const { code, stderr } = await site.deploy('edge')
  t.equal(code, 0, stderr)
  await check(2)
  for (const { shell } of await site.containers('edge', 'native')) {
    t.match(
      await shell('grep " /a " /proc/mounts'),
      'rw,dirsync,nosuid,nodev,nodiratime,size=1024k,nr_inodes=99,uid=7',
    )
  }
  const flags = ['--rm', '--security-opt', 'apparmor=mine', '--security-opt', 'label=level:s0']
  t.equal(
    await n1.mustCli('container', 'run', ...flags, `${registryHost}/both:1`, '/bits'),
    '64 bits',
  )

  await registry.stop()
  for (const agent of later) await agent.mustCli('join', token)
  await check(4)
})
