// Tests which service options this build rejects as unsupported.

import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { checkSupported } from '../../../core/spec/supported.ts'

function refusal(
  container: object,
  task: object = {},
  service: object = {},
): CodedError | undefined {
  const spec = {
    Name: 'a',
    TaskTemplate: { ContainerSpec: { Image: 'a', ...container }, ...task },
    ...service,
  }
  try {
    checkSupported(parseServiceSpec(spec))
  } catch (error) {
    if (error instanceof CodedError) return error
    throw error
  }
  return undefined
}

t.test('an unsupported option is rejected with the name of its flag', async (t) => {
  const cases: readonly (readonly [string, CodedError | undefined])[] = [
    ['--credential-spec', refusal({ Privileges: { CredentialSpec: { File: 'x' } } })],
    ['--mount type=npipe', refusal({ Mounts: [{ Type: 'npipe', Source: 'a', Target: 'a' }] })],
    ['--mount type=cluster', refusal({ Mounts: [{ Type: 'cluster', Target: '/a' }] })],
    ['--mount type=image', refusal({ Mounts: [{ Type: 'image', Source: 'a', Target: '/a' }] })],
    ['--isolation', refusal({ Isolation: 'hyperv' })],
    [
      '--publish protocol=sctp',
      refusal({}, {}, { EndpointSpec: { Ports: [{ Protocol: 'sctp', TargetPort: 1 }] } }),
    ],
  ]
  for (const [flag, error] of cases) {
    t.equal(error?.code, 'not-supported', flag)
    t.ok(error?.message.startsWith(flag), `${flag} comes first`)
    t.match(error?.detail['path'], /^Spec\./)
  }
})

t.test('the error lists all unsupported options', async (t) => {
  const ports = [{ Protocol: 'sctp', TargetPort: 1 }]
  const mounts = [{ Type: 'image', Source: 'a', Target: '/a' }]
  const error = refusal(
    { Isolation: 'hyperv', Mounts: mounts },
    {},
    { EndpointSpec: { Ports: ports } },
  )
  t.equal((error?.detail['problems'] as readonly string[] | undefined)?.length, 3)
})

t.test('supported options are accepted', async (t) => {
  t.equal(refusal({}), undefined)
  t.equal(refusal({}, {}, { EndpointSpec: { Mode: 'dnsrr' } }), undefined)
  t.equal(
    refusal(
      {},
      {},
      {
        EndpointSpec: { Ports: [{ Protocol: 'sctp', TargetPort: 1, PublishMode: 'host' }] },
      },
    ),
    undefined,
  )
  t.equal(refusal({ Privileges: {}, Isolation: 'default', Env: ['A={b}'] }), undefined)
})
