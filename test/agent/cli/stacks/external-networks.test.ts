// Tests that the replacement of a local external network always leaves a network of that name.

import t from 'tap'
import { convertNetwork } from '../../../../agent/cli/stacks/resolve/external-networks.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { memoryIo } from '../support/memory-io.ts'

const network = {
  Id: 'local',
  Name: 'back',
  Driver: 'bridge',
  IPAM: { Config: [{ Subnet: '192.168.90.0/24' }] },
}

for (const [isSubnetFree, scope] of [
  [false, 'local'],
  [true, 'swarm'],
] as const) {
  t.test(`a signal after the deletion leaves a ${scope} network`, async (t) => {
    const handlers = new Set<(signal: string) => void>()
    const scopes: string[] = []
    const warnings: string[] = []
    const api = {
      delete: async () => {
        for (const handler of handlers) handler('SIGHUP')
      },
      post: async (_: string, { body }: { readonly body: { readonly Scope?: string } }) => {
        if (body.Scope === 'swarm' && !isSubnetFree) throw new CodedError('conflict', 'overlaps')
        scopes.push(body.Scope ?? 'local')
      },
    }
    const io = {
      ...memoryIo({ out: '', err: '' }, {}),
      onWarning: (text: string) => warnings.push(text),
      onSignal: (handler: (signal: string) => void) => {
        handlers.add(handler)
        return () => handlers.delete(handler)
      },
    }
    await t.rejects(
      convertNetwork({ api, io } as never, { services: {} } as never, network),
      /interrupted/,
    )
    t.same([scopes, handlers.size], [[scope], 0])
    t.match(warnings, [/"agent network create --subnet 192\.168\.90\.0\/24 back"/])
  })
}
