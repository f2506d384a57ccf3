// Tests when a deployment keeps the image that a service runs.

import t from 'tap'
import { followedImage } from '../../../../agent/cli/stacks/resolve/followed-image.ts'
import { imageLabel } from '../../../../core/object/stack.ts'

const digest = `@sha256:${'a'.repeat(64)}`

for (const [what, policy, written, deployed, running, isKept] of [
  ['a higher version is kept', '1.*', 'app:1.2', 'app:1.2', `app:1.9${digest}`, true],
  ['the digest of a followed tag is kept', 'tag', 'app', 'app', `app:latest${digest}`, true],
  ['a changed image line wins', '1.*', 'app:1.3', 'app:1.2', `app:1.9${digest}`, false],
  ['a removed policy restores the file', '', 'app:1.2', 'app:1.2', `app:1.9${digest}`, false],
  ['a tag outside the pattern is replaced', '1.*', 'app:1.2', 'app:1.2', `app:fix${digest}`, false],
  ['another tag is replaced', 'tag', 'app:1', 'app:1', `app:2${digest}`, false],
  ['another repository is replaced', 'tag', 'app:1', 'app:1', `fork:1${digest}`, false],
  ['an image without a digest is resolved', 'tag', 'app:1', 'app:1', 'app:1', false],
] as const) {
  t.test(what, async (t) => {
    const service = { image: written, deploy: { labels: { 'skep.update': policy } } }
    const spec = {
      Labels: { [imageLabel]: deployed },
      TaskTemplate: { ContainerSpec: { Image: running } },
    }
    t.equal(followedImage(service, spec), isKept ? running : undefined)
  })
}
