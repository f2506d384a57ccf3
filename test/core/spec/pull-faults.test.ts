// Tests the explanations for failed image pulls. The input errors come from Docker 20.10 to 28.5,
// including engines that store images in containerd.

import t from 'tap'
import { explainEngine, explainPull } from '../../../core/spec/pull-faults.ts'

const ann = { user: 'ann', password: 'x', identityToken: '', registryToken: '' }
const get = (host: string, why: string): string => `Get "https://${host}/v2/": ${why}`
const resolving = 'failed to resolve reference "reg.example/web:1"'
const status = 'unexpected status from HEAD request to https://reg.example/v2/web/manifests/1'
const lookup = 'dial tcp: lookup reg.example on 10.0.0.2:53'

const rows: readonly (readonly [said: string, want: string])[] = [
  [
    get('reg.example', `${lookup}: dial udp 10.0.0.2:53: connect: network is unreachable`),
    'reg.example is not found: no name server answers; check /etc/resolv.conf',
  ],
  [
    get('reg.example', `${lookup}: no such host`),
    'reg.example is not found: no name server knows it; check the name, and /etc/resolv.conf',
  ],
  [
    get('reg.example:5000', 'dial tcp 10.0.0.1:5000: connect: connection refused'),
    'reg.example:5000 refuses connections: check that it runs, and its port',
  ],
  [
    get('reg.example', 'proxyconnect tcp: dial tcp 10.0.0.9:3128: connect: connection refused'),
    'proxy 10.0.0.9:3128 refuses connections: check that it runs, and its port (on the way to reg.example)',
  ],
  [
    get('reg.example', 'net/http: request canceled while waiting for connection'),
    'reg.example does not answer: check firewalls and proxies on the way',
  ],
  [
    get('reg.example', 'EOF'),
    'reg.example has closed the connection without an answer: see its log',
  ],
  [
    get('reg.example', 'x509: certificate signed by unknown authority'),
    "reg.example is not trusted: nobody whom this node trusts has signed its certificate; put the CA's into /etc/docker/certs.d/reg.example/ca.crt",
  ],
  [
    get('reg.example', 'x509: certificate has expired or is not yet valid: current time 2026'),
    "reg.example is not trusted: its certificate has expired, or is not valid yet, by this node's clock; renew it, or set the clock",
  ],
  [
    get('reg.example', 'x509: certificate is valid for other.example, not reg.example'),
    'reg.example is not trusted: its certificate is for other names',
  ],
  [
    get('reg.example', 'http: server gave HTTP response to HTTPS client'),
    'reg.example does not encrypt: if that is meant, list it as "insecure-registries" in /etc/docker/daemon.json',
  ],
  [
    'received unexpected HTTP status: 503 Service Unavailable',
    'reg.example answers 503 Service Unavailable: try again later, or see its log',
  ],
  [
    'toomanyrequests: You have reached your pull rate limit. https://www.docker.com/increase-rate-limit',
    'reg.example has had too many pulls for now: try again later, or log in for more: agent login reg.example',
  ],
  ['manifest unknown', 'No such image: reg.example/web:1: reg.example has none of this name'],
  [
    'Head "http://reg.example/v2/web/manifests/1": no basic auth credentials',
    'reg.example wants a login for reg.example/web:1, or has no such image: check the name, or agent login reg.example',
  ],
  [
    'write /var/lib/docker/tmp/GetImageBlob7: no space left on device',
    'no room for reg.example/web:1 on the disk of its node: make some, with agent image prune --all there',
  ],
  [
    'no matching manifest for linux/amd64 in the manifest list entries: there is linux/riscv64',
    'reg.example/web:1 is not for this kind of machine, linux/amd64 (but for linux/riscv64): push it for that too',
  ],
  [
    `${resolving}: failed to do request: Head "https://reg.example/v2/web/manifests/1": ${lookup}: no such host`,
    'reg.example is not found: no name server knows it; check the name, and /etc/resolv.conf',
  ],
  [
    `${resolving}: failed to do request: Head "https://reg.example/v2/web/manifests/1": tls: failed to verify certificate: x509: certificate signed by unknown authority`,
    "reg.example is not trusted: nobody whom this node trusts has signed its certificate; put the CA's into /etc/docker/certs.d/reg.example/ca.crt",
  ],
  [
    `${resolving}: reg.example/web:1: not found`,
    'No such image: reg.example/web:1: reg.example has none of this name',
  ],
  [
    `unknown: ${resolving}: ${status}: 503 Service Unavailable`,
    'reg.example answers 503 Service Unavailable: try again later, or see its log',
  ],
  [
    `unknown: ${resolving}: ${status}: 429 Too Many Requests`,
    'reg.example has had too many pulls for now: try again later, or log in for more: agent login reg.example',
  ],
  [
    `${resolving}: pull access denied, repository does not exist or may require authorization: authorization failed: no basic auth credentials`,
    'reg.example wants a login for reg.example/web:1, or has no such image: check the name, or agent login reg.example',
  ],
  [
    'no matching manifest for linux/amd64 in the manifest list entries: no match for platform in manifest: not found',
    'reg.example/web:1 is not for this kind of machine, linux/amd64: push it for that too',
  ],
  ['the engine has words of its own', 'the engine has words of its own'],
]

t.test('each cause has its words, and what helps', async (t) => {
  for (const [failure, want] of rows) {
    const host = /\/\/([^/"]+)/.exec(failure)?.[1]
    const name = `${host?.startsWith('reg') === true ? host : 'reg.example'}/web:1`
    t.equal(explainPull(name, { failure, login: undefined }), want)
  }
})

t.test('a login that is refused is named by its user, never by its password', async (t) => {
  t.equal(
    explainPull('app/web:1', { failure: 'unauthorized: authentication required', login: ann }),
    'docker.io refuses the login of ann: log in again with agent login',
  )
  t.equal(
    explainPull('reg.example/web:1', {
      failure:
        "pull access denied for reg.example/web, repository does not exist or may require 'docker login': denied",
      login: ann,
    }),
    'reg.example has no reg.example/web:1 that ann may pull: check the name, and who may read it',
  )
})

t.test("agent login is not advised where another login goes before the cluster's", async (t) => {
  const refused = { failure: 'unauthorized', login: ann }
  t.equal(
    explainPull('reg.example/web:1', { ...refused, owner: 'service' }),
    'reg.example refuses the login of ann: log in again with docker login reg.example, then update the service --with-registry-auth',
  )
  t.match(explainPull('web:1', { ...refused, owner: 'client' }), /again with docker login$/)
})

t.test('whether anybody was reached is known', async (t) => {
  t.ok(explainEngine(get('reg.example', `${lookup}: no such host`)).isUnreachable)
  t.ok(explainEngine('dial tcp 10.0.0.1:5000: i/o timeout').isUnreachable)
  t.notOk(explainEngine('manifest unknown').isUnreachable)
  t.notOk(explainEngine(get('r', 'x509: certificate signed by unknown authority')).isUnreachable)
})
