// Disconnects the standalone containers of a node that is not trusted from the networks of other nodes' services.

import type { NodeId } from '../base/id.ts'
import type { Attachment } from '../object/attachment.ts'
import { trustedNodesOf } from '../object/cluster.ts'
import type { Node } from '../object/node.ts'
import { mayAttach } from '../spec/trusted-nodes.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'

export function detachUntrusted(draft: Draft): void {
  if (trustedNodesOf(draft.cluster()?.spec) === undefined) return
  for (const { id } of untrustedAttachments(draft, (nodeId) => draft.get('node', nodeId)))
    draft.remove('attachment', id)
}

export function untrustedAttachments(
  view: View,
  nodeOf: (id: NodeId) => Node | undefined,
): readonly Attachment[] {
  const services = view.count('attachment') === 0 ? [] : view.all('service')
  return view.all('attachment').filter(({ nodeId, networkId }) => {
    const node = nodeOf(nodeId)
    return node !== undefined && !mayAttach(services, node, networkId)
  })
}
