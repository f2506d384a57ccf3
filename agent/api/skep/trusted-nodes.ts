// GET /skep/trusted-nodes?constraint=TEXT says what that value of `--trusted-nodes` would change.

import { CodedError } from '../../../core/base/error.ts'
import { previewTrustedNodes } from '../../../core/command/trusted-nodes.ts'
import { trustedNodesLabel, trustedNodesOf } from '../../../core/object/cluster.ts'
import { nodeName } from '../../../core/object/node.ts'
import { trustedNodesFault } from '../../../core/spec/trusted-nodes.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { sendJson } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

export async function showTrustedNodes(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const text = call.query.get('constraint') ?? trustedNodesOf(view.cluster()?.spec) ?? 'all'
  const fault = trustedNodesFault(text)
  if (fault !== undefined)
    throw new CodedError('invalid-argument', `--trusted-nodes ${JSON.stringify(text)} ${fault}`)
  const preview = previewTrustedNodes(
    view,
    trustedNodesOf({ labels: { [trustedNodesLabel]: text } }),
  )
  sendJson(call, 200, {
    UntrustedNodes: preview.untrustedNodes.map(nodeName).sort(),
    Losses: preview.losses.map(({ type, name, node }) => ({
      Type: type,
      Name: name,
      Node: nodeName(node),
    })),
    Warnings: preview.warnings,
  })
}
