// Tests the explanations for failed image pulls. The input errors come from Docker 20.10 to 29,
// including engines that store images in containerd.

import t from 'tap'
import { explainEngine, explainPull, isBriefRefusal } from '../../../core/spec/pull-faults.ts'

const ann = { user: 'ann', password: 'x', identityToken: '', registryToken: '' }
const get = (host: string, why: string): string => `Get "https://${host}/v2/": ${why}`
const resolving = 'failed to resolve reference "reg.example/web:1"'
const status = 'unexpected status from HEAD request to https://reg.example/v2/web/manifests/1'
const lookup = 'dial tcp: lookup reg.example on 10.0.0.2:53'

const rows: readonly (readonly [said: string, want: string])[] = [
  [
    get('reg.example', `${lookup}: dial udp 10.0.0.2:53: connect: network is unreachable`),
    'reg.example could not be resolved: no DNS server responded; check /etc/resolv.conf',
  ],
  [
    get('reg.example', `${lookup}: no such host`),
    'reg.example was not found in DNS; check the name and /etc/resolv.conf',
  ],
  [
    get('reg.example:5000', 'dial tcp 10.0.0.1:5000: connect: connection refused'),
    'reg.example:5000 refuses connections: check that it is running and that the port is correct',
  ],
  [
    get('reg.example', 'proxyconnect tcp: dial tcp 10.0.0.9:3128: connect: connection refused'),
    'proxy 10.0.0.9:3128 refuses connections: check that it is running and that the port is correct (while connecting to reg.example)',
  ],
  [
    get('reg.example', 'net/http: request canceled while waiting for connection'),
    'reg.example does not respond: check firewalls and proxies',
  ],
  [
    get('reg.example', 'EOF'),
    'reg.example closed the connection without responding: check its log',
  ],
  [
    get('reg.example', 'x509: certificate signed by unknown authority'),
    'reg.example is not trusted: its certificate is signed by an unknown authority; put the CA certificate in /etc/docker/certs.d/reg.example/ca.crt',
  ],
  [
    get('reg.example', 'x509: certificate has expired or is not yet valid: current time 2026'),
    "reg.example is not trusted: its certificate has expired or is not yet valid according to this node's clock; renew the certificate, or correct the clock",
  ],
  [
    get('reg.example', 'x509: certificate is valid for other.example, not reg.example'),
    'reg.example is not trusted: its certificate is not valid for this name',
  ],
  [
    get('reg.example', 'http: server gave HTTP response to HTTPS client'),
    'reg.example does not use HTTPS: if that is intended, list it under "insecure-registries" in /etc/docker/daemon.json',
  ],
  [
    'received unexpected HTTP status: 503 Service Unavailable',
    'reg.example responded with 503 Service Unavailable: try again later, or check its log',
  ],
  [
    'toomanyrequests: You have reached your pull rate limit. https://www.docker.com/increase-rate-limit',
    'the pull rate limit of reg.example has been reached: try again later, or log in for a higher limit: agent login reg.example',
  ],
  ['manifest unknown', 'No such image: reg.example/web:1: reg.example has no image with this name'],
  [
    'Head "http://reg.example/v2/web/manifests/1": no basic auth credentials',
    'reg.example requires credentials for reg.example/web:1, or has no such image: check the name, or run agent login reg.example',
  ],
  [
    'write /var/lib/docker/tmp/GetImageBlob7: no space left on device',
    'the node has no disk space left for reg.example/web:1: free up space on that node or enlarge its disk; if its images can be pulled or imported again, "agent node exec NODE agent image prune --all" deletes all unused images',
  ],
  [
    'no matching manifest for linux/amd64 in the manifest list entries: there is linux/riscv64',
    'reg.example/web:1 is not available for the platform linux/amd64 (only for linux/riscv64): push an image for that platform',
  ],
  [
    `${resolving}: failed to do request: Head "https://reg.example/v2/web/manifests/1": ${lookup}: no such host`,
    'reg.example was not found in DNS; check the name and /etc/resolv.conf',
  ],
  [
    `${resolving}: failed to do request: Head "https://reg.example/v2/web/manifests/1": tls: failed to verify certificate: x509: certificate signed by unknown authority`,
    'reg.example is not trusted: its certificate is signed by an unknown authority; put the CA certificate in /etc/docker/certs.d/reg.example/ca.crt',
  ],
  [
    `${resolving}: reg.example/web:1: not found`,
    'No such image: reg.example/web:1: reg.example has no image with this name',
  ],
  [
    `unknown: ${resolving}: ${status}: 503 Service Unavailable`,
    'reg.example responded with 503 Service Unavailable: try again later, or check its log',
  ],
  [
    `unknown: ${resolving}: ${status}: 429 Too Many Requests`,
    'the pull rate limit of reg.example has been reached: try again later, or log in for a higher limit: agent login reg.example',
  ],
  [
    `${resolving}: pull access denied, repository does not exist or may require authorization: authorization failed: no basic auth credentials`,
    'reg.example requires credentials for reg.example/web:1, or has no such image: check the name, or run agent login reg.example',
  ],
  [
    'no matching manifest for linux/amd64 in the manifest list entries: no match for platform in manifest: not found',
    'reg.example/web:1 is not available for the platform linux/amd64: push an image for that platform',
  ],
  [
    'error from registry: You have reached your unauthenticated pull rate limit.',
    'the pull rate limit of reg.example has been reached: try again later, or log in for a higher limit: agent login reg.example',
  ],
  [
    'error from registry: denied',
    'reg.example requires credentials for reg.example/web:1, or has no such image: check the name, or run agent login reg.example',
  ],
  ['the engine has words of its own', 'the engine has words of its own'],
]

t.test('each cause of a failed pull gets an explanation and a suggested fix', async (t) => {
  for (const [failure, want] of rows) {
    const host = /\/\/([^/"]+)/.exec(failure)?.[1]
    const name = `${host?.startsWith('reg') === true ? host : 'reg.example'}/web:1`
    t.equal(explainPull(name, { failure, login: undefined }), want)
  }
})

t.test('rejected credentials are identified by user name, never by password', async (t) => {
  t.equal(
    explainPull('app/web:1', { failure: 'unauthorized: authentication required', login: ann }),
    'docker.io rejected the credentials of ann: log in again with agent login',
  )
  t.equal(
    explainPull('reg.example/web:1', {
      failure:
        "pull access denied for reg.example/web, repository does not exist or may require 'docker login': denied",
      login: ann,
    }),
    'reg.example has no image reg.example/web:1 that ann may pull: check the name and the permissions',
  )
})

t.test("agent login is not suggested when other credentials override the cluster's", async (t) => {
  const refused = { failure: 'unauthorized', login: ann }
  t.equal(
    explainPull('reg.example/web:1', { ...refused, owner: 'service' }),
    'reg.example rejected the credentials of ann: log in again with docker login reg.example, then update the service --with-registry-auth',
  )
  t.match(explainPull('web:1', { ...refused, owner: 'client' }), /again with docker login$/)
})

t.test('connection failures are distinguished from other errors', async (t) => {
  t.ok(explainEngine(get('reg.example', `${lookup}: no such host`)).isUnreachable)
  t.ok(explainEngine('dial tcp 10.0.0.1:5000: i/o timeout').isUnreachable)
  t.notOk(explainEngine('manifest unknown').isUnreachable)
  t.notOk(explainEngine(get('r', 'x509: certificate signed by unknown authority')).isUnreachable)
})

t.test('only a refusal that may end within seconds is worth another pull', async (t) => {
  for (const [message, want] of [
    ['toomanyrequests: retry-after: 1.2ms, allowed: 44000/minute', true],
    ['error from registry: retry-after: 326.7µs, allowed: 44000/minute', true],
    [`unknown: ${resolving}: ${status}: 429 Too Many Requests`, true],
    ['received unexpected HTTP status: 503 Service Unavailable', true],
    ['toomanyrequests: retry-after: 2m10s', false],
    ['error from registry: You have reached your unauthenticated pull rate limit.', false],
    ['manifest unknown', false],
  ] as const) {
    t.equal(isBriefRefusal(message), want, message)
  }
})
