// Tests `info` and `version` with a daemon that responds, fails or is missing.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const info = {
  Name: 'n1',
  ServerVersion: '28.0',
  NCPU: 4,
  MemTotal: 8 * 2 ** 30,
  OSType: 'linux',
  SecurityOptions: ['name=seccomp,profile=builtin'],
  Warnings: ['WARNING: two managers tolerate no failure'],
  Swarm: {
    NodeID: 'n1id',
    NodeAddr: '10.0.0.1',
    LocalNodeState: 'active',
    ControlAvailable: true,
    Managers: 2,
    Nodes: 3,
    Cluster: { ID: 'c1', Spec: {} },
    RemoteManagers: [{ Addr: '10.0.0.2:2377' }, { Addr: '10.0.0.1:2377' }],
  },
}

t.test("info has Docker's layout and writes warnings to stderr", async (t) => {
  const server = await startApiServer({ 'GET /info': () => ({ body: info }) })
  t.teardown(server.close)
  const { exitCode, out, err } = await run(['-H', server.host, 'info'])
  t.equal(exitCode, 0)
  t.match(out, /^Client:\n Version: {4}\S+\n Host: {7}unix:\/\/\S+\n\nServer:\n Containers: 0\n/)
  t.match(out, ' Security Options:\n  seccomp\n   Profile: builtin\n')
  t.match(out, ' CPUs: 4\n Total Memory: 8GiB\n Name: n1\n')
  t.match(
    out,
    ' Swarm: active\n  NodeID: n1id\n  Is Manager: true\n  ClusterID: c1\n  Managers: 2\n',
  )
  t.match(out, '  Manager Addresses:\n   10.0.0.1:2377\n   10.0.0.2:2377\n')
  t.equal(err, `${info.Warnings[0]}\n`)
  const format = '{{.Swarm.NodeID}} {{.ClientInfo.Host}}'
  t.equal((await run(['-H', server.host, 'info', '--format', format])).out, `n1id ${server.host}\n`)
})

t.test('info exits with an error if the daemon fails', async (t) => {
  const server = await startApiServer({
    'GET /info': () => ({ status: 500, body: { message: 'broken' } }),
  })
  t.teardown(server.close)
  t.match(await run(['-H', server.host, 'info']), {
    exitCode: 1,
    err: 'ERROR: Error response from daemon: broken\nerrors pretty printing info\n',
  })
})

t.test("version prints the client's version even if no daemon runs", async (t) => {
  const absent = await run(['-H', 'unix:///nowhere/agent.sock', 'version'])
  t.equal(absent.exitCode, 0)
  t.match(absent.out, /^Client:\n Version: +\S+\n/)
  const { openssl, nghttp2 } = process.versions
  t.match(absent.out, new RegExp(`\\n OpenSSL: +${openssl}\\n Nghttp2: +${nghttp2}\\n`))
  t.match(absent.out, 'Server: no agent is reachable at unix:///nowhere/agent.sock\n')
  const server = await startApiServer(
    { 'GET /version': () => ({ body: { Version: '27.1', ApiVersion: '1.46', Os: 'linux' } }) },
    '1.46',
  )
  t.teardown(server.close)
  const present = await run(['-H', server.host, 'version'])
  t.match(present.out, /API version: +1\.46 \(downgraded from 1\.\d+\)\n/)
  t.match(present.out, /Server:\n Engine:\n {2}Version: +27\.1\n/)
})
