// Tests what a container finds at /var/run/docker.sock. The manager n1 has Docker, and the manager n2
// has the built-in runtime. In `make soak`, n1 starts with a release that mounts Docker's own socket.

import { rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { type Agent, startAgent } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand, releasedSkipReason, selectReleases } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const [release] = selectReleases('2ebe45ec')
const socket = '/var/run/docker.sock'
const skip = (release && (await releasedSkipReason(release))) ?? false

/** Returns the process of the service's container on the agent's node, once it runs. */
function pidOf(agent: Agent, service: string): Promise<string> {
  const client = { host: agent.url }
  return waitFor({ what: `${service} on ${agent.host.name}`, timeoutMs: 60_000 }, async () => {
    const filter = `label=com.docker.swarm.service.name=${service}`
    const id = await mustDocker(client, 'ps', '--quiet', '--filter', filter)
    return await mustDocker(client, 'inspect', '--format', '{{.State.Pid}}', id)
  })
}

/** Asks the socket in the container for the services, as Traefik does, and reports who responds. */
async function serverOf(agent: Agent, service: string): Promise<string> {
  const path = `/proc/${await pidOf(agent, service)}/root/api.sock`
  const curl = ['curl', '--silent', '--show-error', '--unix-socket', path, 'http://d/services']
  const { stdout, stderr } = await agent.host.run(curl)
  if (stdout.includes('not a swarm manager')) return 'engine'
  return stdout.includes(`"Name":"${service}"`) ? 'cluster' : stdout + stderr
}

t.test(
  "Docker's socket is the cluster's API, except for a service of a release",
  { skip },
  async (t) => {
    const lab = await openLab({ hosts: 2 })
    t.teardown(() => lab.close())
    const engine = await startEngine(lab.host(0))
    symlinkSync(engine.socket, lab.host(0).pathOf('/run/docker.sock'))
    await importImage(engine, shellImage())
    const command = release && (await releasedCommand(join(lab.directory, 'released'), release))
    let n1 = await startAgent(lab.host(0), {
      engine,
      startTimeoutMs: 120_000,
      ...(command && { command }),
    })
    const client = { host: n1.url }
    const create = (name: string, ...flags: readonly string[]): Promise<string> =>
      mustDocker(
        client,
        ...['service', 'create', '--detach', '--no-resolve-image', '--name', name, ...flags],
        ...[
          '--constraint',
          'node.hostname==n1',
          '--mount',
          `type=bind,src=${socket},dst=/api.sock`,
          shell,
        ],
      )
    await mustDocker(client, 'swarm', 'init')
    let pid: string | undefined
    if (release !== undefined) {
      await create('old')
      pid = await pidOf(n1, 'old')
      await n1.stop()
      n1 = await startAgent(lab.host(0), { engine })
    }
    const n2 = await startAgent(lab.host(1))
    const cluster = new Cluster({ lab, agents: [n1, n2], engines: [engine] })
    await importImage(n2, shellImage())
    await cluster.awaitNodes(([node]) => node?.status === 'Ready')
    await n2.mustCli('join', await n1.mustCli('token', 'manager', '-q'))

    if (release !== undefined) {
      await t.test('a service of a release keeps Docker until it gets the label', async (t) => {
        t.equal(await pidOf(n1, 'old'), pid)
        await n1.mustCli('service', 'update', '--force', '--update-monitor', '1ms', 'old')
        t.equal(await serverOf(n1, 'old'), 'engine')
        t.match((await n1.cli('status')).stdout, "old sees only its node's Docker")
        await n1.mustCli('service', 'update', '--label-add', 'skep.docker-socket=cluster', 'old')
        t.equal(await serverOf(n1, 'old'), 'cluster')
        t.notMatch((await n1.cli('status')).stdout, 'Docker')
      })
    }

    await t.test('the label engine keeps Docker for a new service', async (t) => {
      await create('local', '--label', 'skep.docker-socket=engine')
      t.equal(await serverOf(n1, 'local'), 'engine')
    })

    await t.test("a stack from Docker's CLI sees the cluster on both runtimes", async (t) => {
      const path = join(lab.directory, 'edge.yml')
      const proxy = {
        image: shell,
        volumes: [`${socket}:/api.sock:ro`],
        deploy: { mode: 'global' },
      }
      const browser = {
        image: shell,
        volumes: ['/var/lib/docker/volumes:/volumes', 'data:/data'],
        deploy: { placement: { constraints: ['node.hostname==n2'] } },
      }
      const file = { version: '3.8', services: { proxy, browser }, volumes: { data: {} } }
      writeFileSync(path, JSON.stringify(file))
      const deployed = await docker(
        client,
        'stack',
        'deploy',
        '--resolve-image',
        'never',
        '-c',
        path,
        'edge',
      )
      t.match(deployed, { code: 0 })
      t.notMatch(deployed.stdout + deployed.stderr, /docker\.sock|var\/lib\/docker/)
      for (const agent of [n1, n2]) t.equal(await serverOf(agent, 'edge_proxy'), 'cluster')
      const source = '{{(index .Spec.TaskTemplate.ContainerSpec.Mounts 0).Source}}'
      t.equal(await n1.mustCli('service', 'inspect', '--format', source, 'edge_proxy'), socket)
      await cluster.awaitRunning('edge_browser', 1)
      const script = 'echo kept >/data/row; cat /volumes/edge_data/_data/row'
      t.equal(await n1.mustCli('exec', 'edge_browser.1', 'sh', '-c', script), 'kept')
    })

    await t.test(
      'the socket returns after a restart of the agent and after a reboot',
      async (t) => {
        await n1.restart()
        await n2.host.powerOff()
        rmSync(n2.socket)
        await n2.host.powerOn()
        await n2.start()
        for (const agent of [n1, n2]) {
          const what = `the cluster's API on ${agent.host.name}`
          await waitFor(
            { what, timeoutMs: 60_000 },
            async () => (await serverOf(agent, 'edge_proxy')) === 'cluster',
          )
        }
        t.notMatch(await n1.mustCli('service', 'ps', '--no-trunc', 'edge_proxy'), /Rejected|\.sock/)
      },
    )
  },
)
