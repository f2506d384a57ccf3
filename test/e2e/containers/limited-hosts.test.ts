// Tests hosts that lack something: /dev/net/tun, parts of nftables, or a disk for their state.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { Agent, agentCommand, sourceCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { type Host, type Lab, openLab } from '../../support/lab.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const web = 'nigelpoulton/ddd-web:1.0'
const timeoutMs = 50_000
const lesserKernel = join(import.meta.dirname, '../../support/programs/lesser-kernel.program.ts')
const project = `
services:
  front: { image: "${web}", ports: ["8080:8080"], stop_grace_period: 0s }
  back: { image: "${web}", stop_grace_period: 0s, deploy: { replicas: 2 } }
`

async function open(t: Test, hosts: number): Promise<Lab> {
  const lab = await openLab({ hosts })
  t.teardown(() => lab.close())
  return lab
}

async function shell(host: Host, script: string): Promise<string> {
  const ended = await host.run(['sh', '-euc', `cd ${host.directory}; ${script}`])
  if (ended.code !== 0) throw new Error(`${script}: ${ended.stderr}`)
  return ended.stdout
}

/** Returns everything that a command prints, whatever its exit status. */
async function said(agent: Agent, line: string): Promise<string> {
  const { stdout, stderr } = await agent.cli(...line.split(' '))
  return (stdout + stderr).replace(/\s+/g, ' ')
}

async function awaitText(agent: Agent, line: string, pattern: RegExp): Promise<void> {
  const describe = (): Promise<string> => said(agent, line)
  const what = `${pattern} from "agent ${line}"`
  await waitFor({ what, timeoutMs, describe, everyMs: 500 }, async () =>
    pattern.test(await describe()),
  )
}

async function deployProject(agent: Agent): Promise<void> {
  const path = join(agent.host.directory, 'compose.yaml')
  writeFileSync(path, project)
  await agent.mustCli('stack', 'deploy', '--detach', '-c', path, 'shop')
  await awaitText(agent, 'service ls', /shop_back \S+ 2\/2.*shop_front \S+ 1\/1/)
}

async function fetchFromFront(agent: Agent, url: string): Promise<string> {
  return said(agent, `exec shop_front.1 timeout 3 wget -q -O - ${url}`)
}

for (const runtime of selectVariants(['embedded', 'docker'] as const, ['embedded'])) {
  await t.test(
    `a node without /dev/net/tun keeps its networks to itself (${runtime})`,
    async (t) => {
      const lab = await open(t, 2)
      const host = lab.host(0)
      await shell(host, 'mount -t tmpfs none /dev/net')
      const engine = runtime === 'docker' ? await startEngine(host) : undefined
      const [first, second] = await Promise.all([
        startAgent(host, { engine }),
        startAgent(lab.host(1)),
      ])
      await Promise.all([engine ?? first, second].map((each) => importImage(each, webImage('1.0'))))
      await first.mustCli('swarm', 'init')
      await deployProject(first)
      const { Endpoint } = await first.json({ path: '/services/shop_back' })
      const [vip] = Endpoint.VirtualIPs[0].Addr.split('/')
      for (const name of ['back', vip])
        t.match(await fetchFromFront(first, `http://${name}:8080`), '1.0')
      t.match(await shell(lab.host(1), `curl -sS http://${host.address}:8080`), '1.0')
      await awaitText(first, 'status', /no problems/)
      t.notMatch(await said(first, 'status'), 'tun')
      const doctor = await said(first, 'doctor')
      t.match(doctor, /Warning: overlay networks cannot connect .* pass \/dev\/net\/tun into this/)
      t.equal(doctor.split('is not available').length, 2, 'the warning appears once')
      t.notMatch(doctor, /Problem|upgrade/)

      const running = (): Promise<string> => said(first, 'stack ps -q shop')
      const before = await running()
      await second.mustCli('join', await first.mustCli('token', 'worker', '-q'))
      const flags = '--detach --network shop_default --constraint node.hostname==n2'
      await first.mustCli(...`service create --name far ${flags} ${web}`.split(' '))
      await awaitText(
        first,
        'service ps --no-trunc far',
        /shop_default is needed on node n1.*net\/tun/,
      )
      t.match(await said(first, 'status'), /On n1, overlay networks cannot reach other nodes/)

      await shell(host, 'umount /dev/net')
      // Without a restart, the node notices the device only at its next periodic check.
      if (runtime === 'embedded') await first.restart()
      await awaitText(first, 'service ls', /far \S+ 1\/1/)
      await awaitText(first, 'exec shop_front.1 timeout 3 wget -q -O - http://far:8080', /1\.0/)
      t.equal(await running(), before, 'no task was replaced')
    },
  )
}

const jetson = 'nat,masq,ct,notrack,fib,numgen,reject,socket,tproxy,counter'
const kernels = {
  'no NAT': { missing: jetson, canLeave: false, canPublish: false },
  'no nft_numgen': { missing: 'numgen', canLeave: true, canPublish: true },
  'no chains': { missing: `${jetson},filter`, canLeave: false, canPublish: false },
  'no nft_masq': { missing: 'masq', canLeave: false, canPublish: true },
  'no nft_fib_ipv4': { missing: 'fib', canLeave: true, canPublish: false },
}

for (const name of selectVariants(Object.keys(kernels), ['no NAT', 'no nft_numgen'])) {
  await t.test(`a kernel with ${name} is used as far as possible, and is reported`, async (t) => {
    const { missing, canLeave, canPublish } = kernels[name]
    const lab = await open(t, 2)
    const [host, other] = [lab.host(0), lab.host(1)]
    const [node, ...rest] = sourceCommand
    const command = ['env', `MISSING_NFT=${missing}`, node, '--import', lesserKernel, ...rest]
    const daemon = await startAgent(host, { command })
    // The executable starts much faster than the source, and only `doctor` asks the kernel itself.
    const agent = new Agent(host, {})
    await importImage(agent, webImage('1.0'))
    await agent.mustCli('swarm', 'init')
    await deployProject(agent)
    await awaitText(agent, 'exec shop_front.1 timeout 3 wget -q -O - http://back:8080', /1\.0/)
    t.match(await shell(other, `curl -sS http://${host.address}:8080`), '1.0')

    other.start('httpd', ['busybox', 'httpd', '-f', '-p', '81', '-h', other.directory])
    await shell(other, 'echo outside >page')
    const outside = `exec shop_front.1 timeout 3 wget -q -O - http://${other.address}:81/page`
    if (canLeave) await awaitText(agent, outside, /outside/)
    const run = await said(agent, `container run --detach --publish 9090:8080 ${web}`)
    if (canPublish) {
      t.match(
        await shell(other, `curl -sS --retry 20 --retry-all-errors ${host.address}:9090`),
        '1.0',
      )
    } else t.match(run, /host mode on this node because its kernel lacks .*nft_fib_ipv4/)

    const reports = await Promise.all([
      said(daemon, 'doctor'),
      said(agent, 'info'),
      said(agent, 'status'),
    ])
    for (const report of reports) {
      const isReported = (pattern: RegExp): boolean => pattern.test(report)
      t.equal(isReported(/cannot connect to other machines.* lacks .*nft_masq/), !canLeave, report)
      t.equal(isReported(/publish ports in host mode.* lacks .*nft_fib_ipv4/), !canPublish, report)
      t.equal(isReported(/install Docker/), !canLeave || !canPublish, report)
      t.equal(isReported(/virtual IPs, because .*nft_numgen/), missing.includes('numgen'), report)
      t.notMatch(report, 'nf_tables')
    }
    t.equal((await agent.cli('status')).code, canLeave && canPublish ? 0 : 1)
  })
}

await t.test('a state directory that cannot work or last is reported', async (t) => {
  const host = (await open(t, 1)).host(0)
  await shell(
    host,
    `overlay() { mkdir -p $2/upper $2/work $1; mount -t overlay overlay $1 -o lowerdir=$PWD/lower,upperdir=$PWD/$2/upper,workdir=$PWD/$2/work; }
    mkdir lower ram gone; mount -t tmpfs -o size=2g none ram; mount -t tmpfs none gone
    overlay state ram; overlay lasting disk; overlay hidden gone; umount -l gone
    ln -s $PWD/disk state/link`,
  )
  const run = async (...args: readonly string[]): Promise<string> => {
    const { stdout, stderr } = await host.run([...agentCommand(), ...args], timeoutMs)
    return stdout + stderr
  }
  const [lost, refused] = [/is stored in memory/, /cannot start containers.* overlay file system/]
  for (const [directory, expected] of Object.entries({
    'state/new': [true, true],
    'hidden/new': [true, true],
    'lasting/new': [false, true],
    'ram/new': [true, false],
    'state/link/new': [false, false],
  })) {
    const text = await run('doctor', '--state-dir', join(host.directory, directory))
    t.strictSame([lost.test(text), refused.test(text)], expected, `${directory}: ${text}`)
  }
  t.equal(await shell(host, 'ls -A lasting'), '', 'the trial leaves nothing behind')

  const own = ['--state-dir', join(host.directory, 'lasting/new'), '--socket', '/run/trial.sock']
  const started = await run('init', '--no-service', '--advertise-addr', host.address, ...own)
  await run('uninstall', '--force', ...own)
  t.match(started, /WARNING: the built-in runtime cannot start containers/)

  const agent = await startAgent(host)
  await agent.mustCli('swarm', 'init')
  await awaitText(agent, 'status', /state and all volumes will be lost.* cannot start containers/)
  t.match(await said(agent, 'doctor'), `${agent.stateDirectory} is stored in memory`)
  await agent.mustCli(...'service create -d --no-resolve-image --name web web'.split(' '))
  await awaitText(agent, 'service ps --no-trunc web', /file system unsuitable for containers/)
})

await t.test("Docker's volumes are reported if they are in memory", async (t) => {
  const host = (await open(t, 1)).host(0)
  await shell(host, 'mkdir data; mount -t tmpfs none data')
  const agent = await startAgent(host, { engine: await startEngine(host) })
  await agent.mustCli('swarm', 'init')
  await awaitText(agent, 'status', /data\/volumes is stored in memory, so all volumes will be lost/)
  const doctor = await said(agent, `doctor --docker-host unix://${host.directory}/docker.sock`)
  t.match(doctor, /Problem: \S+\/data\/volumes is stored in memory.* Docker's data-root/)
})
