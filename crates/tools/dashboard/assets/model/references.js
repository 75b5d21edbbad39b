// The ConfigMaps, Secrets and volume claims that a pod uses.

/** @import {Json} from '../client/http.js' */

/**
 * Each reference has the form `PLURAL/NAME`.
 * @param {Json} spec The spec of a pod.
 * @returns {string[]}
 */
export function referencesOf(spec) {
  /** @type {Set<string>} */
  const found = new Set();
  /** @type {(plural: string, name: string | undefined) => unknown} */
  const add = (plural, name) => name && found.add(`${plural}/${name}`);
  for (const volume of spec.volumes ?? []) {
    add('persistentvolumeclaims', volume.persistentVolumeClaim?.claimName);
    // Every pod has this volume, which the API server adds.
    if (volume.name.startsWith('kube-api-access-')) continue;
    for (const { configMap, secret } of volume.projected?.sources ?? [volume]) {
      add('configmaps', configMap?.name);
      add('secrets', secret?.secretName ?? secret?.name);
    }
  }
  for (const { env, envFrom } of [spec.initContainers, spec.containers, spec.ephemeralContainers].flatMap(
    (it) => it ?? [],
  )) {
    for (const { valueFrom } of env ?? []) {
      add('configmaps', valueFrom?.configMapKeyRef?.name);
      add('secrets', valueFrom?.secretKeyRef?.name);
    }
    for (const { configMapRef, secretRef } of envFrom ?? []) {
      add('configmaps', configMapRef?.name);
      add('secrets', secretRef?.name);
    }
  }
  for (const { name } of spec.imagePullSecrets ?? []) add('secrets', name);
  return [...found];
}
