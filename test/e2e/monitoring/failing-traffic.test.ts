// Tests that the waiting command and the status explain ports and domains that clients cannot use.
// The tasks run on n2, and the clients connect to n1.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { importImage, shellImage } from '../../support/images/images.ts'
import { releasedCommand } from '../../support/released.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { type Cluster, openCluster } from '../support/cluster.ts'

const image = shellImage()
const web = (address: string): string => `httpd -f -p ${address} -h /bin`
const service = (program: string, ports: readonly unknown[], labels = {}) => ({
  image: `${image.name}:${image.tag}`,
  entrypoint: ['sh', '-c', program],
  stop_signal: 'SIGKILL',
  ports,
  deploy: { labels, placement: { constraints: ['node.hostname==n2'] } },
})
const domain = (host: string, more = {}) => ({
  'skep.host': host,
  'skep.host.https': 'off',
  ...more,
})

const services = {
  wrong: service(web('0.0.0.0:80'), ['8081:8080']),
  local: service(web('127.0.0.1:80'), ['8082:80']),
  direct: service(web('0.0.0.0:80'), [{ target: 81, published: 8083, mode: 'host' }]),
  bound: service(web('0.0.0.0:80'), [], { 'skep.ports': '127.0.0.1:8084:81' }),
  spare: service(web('0.0.0.0:80'), ['8085:80', '8086:443']),
  slow: service('sleep 999', ['8087:80']),
  taken: service(web('0.0.0.0:80'), ['8090:80']),
  site: service(web('0.0.0.0:80'), [], domain('site.lan:81')),
  ssh: service('nc -ll -p 22 -e sh -c "echo SSH-2.0-x; sleep 1"', [], domain('ssh.lan')),
  rpc: service(web('0.0.0.0:80'), [], domain('rpc.lan', { 'skep.host.protocol': 'h2c' })),
  tls: service(web('0.0.0.0:80'), [], domain('tls.lan', { 'skep.host.protocol': 'https' })),
}

async function open(t: Test, variant: string): Promise<Cluster> {
  if (variant === 'docker') return openCluster(t, { managers: 1, workers: 1 })
  const cluster = await openBareCluster(t, { managers: 1, workers: variant === 'mixed' ? 2 : 1 })
  if (variant === 'mixed') {
    await cluster.agent(2).stop()
    await cluster.start(2, await releasedCommand(`${cluster.lab.directory}/released`, '2ebe45ec'))
    await cluster.awaitAllReady()
  }
  return cluster
}

for (const variant of selectVariants(['built-in', 'docker', 'mixed'], ['built-in'])) {
  t.test(`failing traffic is explained until its cause is fixed (${variant})`, async (t) => {
    const cluster = await open(t, variant)
    const [n1, n2] = [cluster.lab.host(0), cluster.lab.host(1)]
    await importImage(cluster.engines[1] ?? cluster.agent(1), image)
    n1.start('holder', ['busybox', 'httpd', '-f', '-p', '8090', '-h', '/bin'])
    // The released node only forwards connections, and reports nothing.
    const entry = variant === 'mixed' ? cluster.lab.host(2) : n1
    const requests = [
      ...[8081, 8082, 8085, 8087].map((port) => `http://${entry.address}:${port}`),
      `http://${n2.address}:8083`,
      'http://127.0.0.1:8084',
      ...['site', 'ssh', 'rpc', 'tls'].map((name) => `-H Host:${name}.lan http://127.0.0.1`),
    ].map((request) => `curl -s -m 2 -o /dev/null ${request} &`)
    n1.start('clients', ['sh', '-c', `while :; do ${requests.join(' ')} sleep 3; done`])

    const file = join(n1.directory, 'stack.yaml')
    writeFileSync(file, JSON.stringify({ services }))
    const flags = ['--resolve-image=never', '--detach=false', '--quiet', '-c', file]
    // A busy machine may report after the first wait has ended.
    await waitFor({ what: 'all warnings', timeoutMs: 90_000 }, async () => {
      const { code, stderr } = await cluster.cli(0, 'stack', 'deploy', ...flags, 's')
      if (code !== 0) throw new Error(stderr)
      const warnings = [
        /s_wrong: port 8081 forwards to container port 8080, but s_wrong\.1 listens on 0\.0\.0\.0:80\./,
        /s_local: .* only on 127\.0\.0\.1:80/,
        /s_direct: port 8083 /,
        /s_bound: port 127\.0\.0\.1:8084 /,
        /s_spare: port 8086 /,
        /s_taken: n1 cannot listen on port 8090/,
        /site\.lan forwards to container port 81/,
      ]
      if (!warnings.every((warning) => warning.test(stderr))) throw new Error(stderr)
      return true
    })

    const awaitSubjects = async (...subjects: string[]): Promise<void> => {
      await waitFor({ what: subjects.join(), timeoutMs: 120_000 }, async () => {
        const { stdout } = await cluster.cli(0, 'status', '--format={{.Kind}} {{.Subject}}')
        const found = stdout.match(/(?<=^(traffic|host) ).*/gm) ?? []
        if (found.toSorted().join() !== subjects.toSorted().join()) throw new Error(stdout)
        return true
      })
    }
    const lasting = ['s_wrong', 's_direct', 's_bound', 's_slow', 'ssh.lan', 'tls.lan']
    await awaitSubjects(...lasting, 's_local', 'site.lan', 'rpc.lan')
    const { stdout } = await cluster.cli(0, 'status')
    t.match(stdout, / in progress:\n(.*\n)*s_slow .* does not listen on any port/)
    t.match((await cluster.cli(0, 'service', 'ps', 's_wrong')).stderr, /^WARNING: s_wrong has/)

    const relabel = (name: string, label: string) =>
      cluster.must(0, 'service', 'update', '--detach', `--label-add=${label}`, name)
    await relabel('s_site', 'skep.host=site.lan:80')
    await relabel('s_rpc', 'skep.host.protocol=http')
    await cluster.must(0, 'exec', 's_local', 'sh', '-c', 'httpd -p $(hostname -i):80 -h /bin')
    await awaitSubjects(...lasting)

    const chain =
      'chain input { type filter hook input priority 0; policy drop; iif lo accept; ct state established accept; th dport { 80, 2377, 8082-8090 } accept; }'
    await n1.run(['nft', `table inet filter { ${chain}; }`])
    await waitFor({ what: 'the note about the firewall', timeoutMs: 60_000 }, async () =>
      /^The firewall on n1 .* published port 8081,/m.test((await cluster.cli(0, 'status')).stdout),
    )
  })
}
