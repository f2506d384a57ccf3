// Simulates a fleet in which each box has its own value of a secret (skep.node-secret).

import { decodeText, encodeText } from '../../../../core/base/text.ts'
import { versionLabel } from '../../../../core/object/secret.ts'
import { secretSpec } from '../../command/access/support.ts'
import { everywhere } from './fleet.ts'
import { onEachNode } from './shops.ts'
import { TimedShops } from './windows.ts'

/** A Compose file's `labels` are those of the container. */
export const withKey = (entry) => ({
  ...entry,
  container: { ...entry.container, labels: { 'skep.node-secret': 'key=site' } },
})
export const app = (version = 1) => ({ web: withKey(onEachNode(everywhere(`good:0_${version}`))) })

export class Sites extends TimedShops {
  /** The site of each box has the name of the box. */
  constructor(boxes = 'abc') {
    super(boxes)
    const imageOn = this.cluster.imageOn
    // A value such as "broken" or "crash" decides how the task behaves.
    this.cluster.imageOn = (box, task) => {
      const [, fault] =
        /\.(broken|crash|slow)$/.exec(task.spec.container.secrets?.[0]?.secretName) ?? []
      return (
        { broken: 'broken', crash: 'crash:1000', slow: 'well:100000' }[fault] ?? imageOn(box, task)
      )
    }
    for (const box of this.boxes) this.label(box, { site: box, ring: box === 'a' ? 'pilot' : '' })
  }

  /** Uploads the sites' values as a client does. A value after "#" only changes the version's name. */
  values(values, more = {}) {
    const files = Object.entries(values).map(([site, value]) => {
      const family = `shop_key.${site}`
      const name = `${family}.${value.replace('#', '-')}`
      const spec = { ...secretSpec(name), data: encodeText(value.split('#')[0]) }
      const { id } =
        this.cluster.view.named('secret', name) ??
        this.cluster.submit({ type: 'secret.create', spec })
      return { kind: 'secret', id, name, labels: { ...spec.labels, [versionLabel]: family } }
    })
    return { files, ...more }
  }

  /** Returns the files of the running containers of each box. */
  mounted() {
    const contents = ({ secretId, file }) =>
      `${file.name}=${decodeText(this.cluster.view.get('secret', secretId).spec.data)}`
    return this.boxes
      .map((box) =>
        this.tasksOn(box).flatMap(({ spec }) => (spec.container.secrets ?? []).map(contents)),
      )
      .join(' ')
  }
}

export const first = { a: 'a1', b: 'b1', c: 'c1' }

export function opened(files = app()) {
  const fleet = new Sites()
  fleet.settle(files, fleet.values(first)).takeStarts()
  return fleet
}
