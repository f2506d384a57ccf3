// Decides whether a deployment keeps the image that a service has received from an automatic update.
// The file's image would downgrade a service that follows a version pattern, and resolving a followed
// tag again would bypass the schedule and could bring back an image that was rolled back.

import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { imagePolicyOf, versionOf } from '../../../../core/object/image-policy.ts'
import { imageLabel } from '../../../../core/object/stack.ts'
import { imageName, parseImage } from '../../../../core/spec/image.ts'
import type { ServiceSpecJson } from '../../api-json.ts'

/**
 * Returns the running image if the file's image line is unchanged and the service's policy could
 * have chosen that image. Any other image was deployed by hand, and the file replaces it.
 */
export function followedImage(
  service: ComposeFile['services'][string] | undefined,
  deployed: ServiceSpecJson | undefined,
): string | undefined {
  const policy = imagePolicyOf(service?.deploy?.labels ?? {})
  if (policy === undefined || service?.image !== deployed?.Labels?.[imageLabel]) return undefined
  const image = deployed?.TaskTemplate?.ContainerSpec?.Image
  const [written, running] = [parseImage(service?.image ?? ''), parseImage(image ?? '')]
  if (written === undefined || running?.digest === undefined) return undefined
  const { tag = '' } = running
  const isMatch =
    policy === 'tag' ? tag === (written.tag ?? 'latest') : versionOf(policy, tag) !== undefined
  return isMatch && imageName(written) === imageName(running) ? image : undefined
}
