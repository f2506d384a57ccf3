// Runs real RabbitMQ from a Compose file without a hostname. RabbitMQ names its data directory after the
// hostname, and does not start unless that name resolves.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { applicationsOf, loadApplications } from '../support/images/applications.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'

const project = (version: number, socket: string): string => `
x-skep-rules: compose
services:
  queue:
    image: rabbitmq:4-management
    pull_policy: never
    restart: always
    environment: {VERSION: "${version}"}
    ports: ["15672:15672"]
    volumes: [data:/var/lib/rabbitmq]
    healthcheck:
      test: wget -qO /dev/null http://127.0.0.1:15672
      interval: 3s
      start_period: 5m
  client:
    image: rabbitmq:4-management
    pull_policy: never
    restart: always
    stop_signal: SIGKILL
    command: sh -c 'wget -qO /dev/null http://queue:15672; echo $$? > /tmp/status; exec sleep 100000'
    volumes: ["${socket}:/var/run/docker.sock"]
    depends_on:
      queue: {condition: service_healthy, restart: true}
volumes:
  data:
`

const applications = await applicationsOf(project(1, ''))
const queueTypes = ['classic', 'quorum']

for (const runtime of ['built-in', 'docker']) {
  t.test(`RabbitMQ keeps its queues and messages (${runtime})`, async (t) => {
    const lab = await openLab({ hosts: 1 })
    t.teardown(() => lab.close())
    const host = lab.host(0)
    const engine = runtime === 'docker' ? await startEngine(host) : undefined
    const agent = await startAgent(host, engine ? { engine } : {})
    const daemon = engine ?? agent
    await loadApplications(daemon, applications)
    await agent.mustCli('init', '--acme', 'off')
    mkdirSync(join(host.directory, 'shop'))
    const file = join(host.directory, 'shop/compose.yaml')
    const write = (version: number): void => writeFileSync(file, project(version, daemon.socket))
    const deploy = (): Promise<string> => agent.mustCli('stack', 'deploy', '-d', '-c', file, 'shop')
    const until = (what: string, check: () => unknown): Promise<unknown> =>
      waitFor({ what, timeoutMs: 180_000, everyMs: 1_000 }, check)
    const containerOf = async (key: string): Promise<string> => {
      const filters = encodeURIComponent(`{"label":["com.docker.compose.service=${key}"]}`)
      const found = await daemon.json({ path: `/containers/json?filters=${filters}` })
      return (found as readonly { readonly Id: string }[])[0]?.Id ?? ''
    }
    const awaitContainer = (key: string, old = ''): Promise<unknown> =>
      until(`a new container of ${key}`, async () => !['', old].includes(await containerOf(key)))
    const call = async (method: string, path: string, body: object = {}): Promise<string> => {
      const url = `http://${host.address}:15672/api/${path}`
      const flags = ['-sm20', '-uguest:guest', `-X${method}`, '--json', JSON.stringify(body)]
      return (await host.run(['curl', ...flags, url])).stdout
    }
    const awaitBroker = (): Promise<unknown> =>
      until('RabbitMQ', async () => (await call('GET', 'vhosts')).includes('"running"'))
    const sent: string[] = []
    /** Publishes one more message, and then expects all messages. */
    const checkAfter = async (payload: string): Promise<void> => {
      await awaitBroker()
      sent.push(payload)
      for (const type of queueTypes) {
        await call('POST', 'exchanges/%2F/amq.default/publish', {
          routing_key: type,
          payload,
          payload_encoding: 'string',
          properties: { delivery_mode: 2 },
        })
        const query = { count: 10, ackmode: 'ack_requeue_true', encoding: 'auto' }
        const answer = await call('POST', `queues/%2F/${type}/get`, query)
        const found = answer.match(/(?<="payload":")[^"]+/g)
        t.same(found?.toSorted(), sent.toSorted(), `the ${type} queue after ${payload}`, { answer })
      }
    }

    write(1)
    await deploy()
    await awaitBroker()
    for (const type of queueTypes)
      await call('PUT', `queues/%2F/${type}`, {
        durable: true,
        arguments: { 'x-queue-type': type },
      })
    await checkAfter('the start')
    await awaitContainer('client')
    const [queue, client] = [await containerOf('queue'), await containerOf('client')]
    const hostname = await agent.mustCli('exec', client, 'hostname')
    t.match(await daemon.json({ path: `/containers/${hostname}/json` }), { Id: client })

    // RabbitMQ stores the name of a new quorum queue some seconds after it has confirmed the declaration. If it is killed
    // before that, the queue never gets a leader again (https://github.com/rabbitmq/rabbitmq-server/issues/15725).
    const findName = 'grep -q %2F_quorum /var/lib/rabbitmq/mnesia/*/quorum/*/names.dets'
    await until('the stored name of the quorum queue', async () => {
      return (await agent.cli('exec', queue, 'sh', '-c', findName)).code === 0
    })
    await agent.cli('exec', queue, 'sh', '-c', 'kill -KILL $(pidof beam.smp)')
    await awaitContainer('queue', queue)
    await checkAfter('a crash')
    t.equal(await containerOf('client'), client, 'a crash does not restart the dependent')

    write(2)
    const { stdout: plan } = await agent.cli('stack', 'diff', '-c', file, 'shop')
    t.match(plan, '~ service shop_client\n    restarts after shop_queue')
    await deploy()
    await awaitContainer('client', client)
    await checkAfter('an update')
    const status = await agent.mustCli('exec', await containerOf('client'), 'cat', '/tmp/status')
    t.equal(status, '0', 'the dependent has restarted when RabbitMQ was ready')
    t.match(await deploy(), 'Unchanged services: shop_queue, shop_client')

    await host.powerOff()
    await host.powerOn()
    await engine?.start()
    await agent.start()
    await checkAfter('a reboot')

    await agent.mustCli('stack', 'down', '--detach=false', 'shop')
    await deploy()
    await checkAfter('down and up')
  })
}
