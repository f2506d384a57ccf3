// Reads the query parameters with which image routes select a platform from API 1.48 on.

import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, parseJson, record } from '../../../core/base/loose-json.ts'
import {
  checkPlatform,
  formatPlatform,
  parsePlatform,
  platformOf,
} from '../../containers/images/platform.ts'

/**
 * Checks an image that has only one platform against the values of such a parameter. Each value is
 * an OCI platform in JSON. Throws `not-found` for another platform, or `bad-request`.
 */
export function requirePlatforms(
  name: string,
  platform: JsonRecord,
  values: readonly string[],
): void {
  for (const value of values.filter((each) => each !== '')) {
    const asked = platformOf({ platform: record(parseJson(value)) })
    if (asked.os === '' || asked.architecture === '') {
      const message = `invalid platform ${value}: expected JSON such as {"os":"linux","architecture":"amd64"}`
      throw new CodedError('bad-request', message)
    }
    checkPlatform(name, platformOf({ platform }), parsePlatform(formatPlatform(asked)))
  }
}
