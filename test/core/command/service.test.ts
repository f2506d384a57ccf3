// Tests the warnings about valid services.

import t from 'tap'
import { serviceWarnings } from '../../../core/command/service.ts'
import { open, spec } from '../machine/support/one-service.ts'

const { view } = open()

t.test('constraints that can never hold together cause a warning', async (t) => {
  const warningsOf = (text: string): readonly string[] =>
    serviceWarnings(view, spec('good', { placement: { constraints: text.split(' and ') } }))
  for (const text of [
    'node.hostname==n1 and Node.Hostname==n2',
    'node.labels.a==x and node.labels.a!=X',
    'node.role!=manager and node.role!=worker',
    'node.ip==10.0.0.0/24 and node.ip==10.0.1.1',
    'node.ip==10.0.0.0/24 and node.ip!=10.0.0.0/8',
  ]) {
    t.match(warningsOf(text), [`no node can satisfy both ${text}.`])
  }
  for (const text of [
    'node.hostname==n1 and node.hostname==N1 and node.hostname!=n2',
    'node.hostname!=manager and node.hostname!=worker',
    'node.labels.a==x and node.labels.A==y and engine.labels.a==z',
    'node.ip==10.0.0.0/24 and node.ip==10.0.0.1',
    'node.ip==10.0.0.0/8 and node.ip!=10.0.0.0/24',
  ]) {
    t.same(warningsOf(text), [], text)
  }
})

t.test("an image updater causes a warning that names Skep's own updates", async (t) => {
  const socket = '/var/run/docker.sock'
  const mounts = [{ type: 'bind', source: socket, target: socket }]
  const warningsOf = (image: string, more: object): readonly string[] =>
    serviceWarnings(view, spec(image, { container: { image, ...more } }))
  for (const image of [
    'containrrr/watchtower',
    'ghcr.io/nicholas-fedor/watchtower:1',
    'pyouroboros/ouroboros',
    'containrrr/shepherd',
    'shizunge/gantry',
    'getwud/wud',
  ]) {
    t.match(warningsOf(image, { mounts }), ['add the label skep.update=tag'], image)
  }
  t.equal(warningsOf('a/rpi-watchtower', { env: ['DOCKER_HOST=tcp://proxy:80'] }).length, 1)
  t.same(warningsOf('owasp/security-shepherd', {}), [])
  t.same(warningsOf('watchtower/web:watchtower', { mounts }), [])
})
