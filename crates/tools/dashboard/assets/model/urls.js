// The URLs at which a browser reaches applications. A URL is built from a fixed scheme and checked
// parts, so no text from the cluster can make it lead to a script.

import { live } from '../client/live.js';
import { isLocalCluster } from '../client/session.js';
import { GATEWAYS, matchesHost } from './network.js';
import { NODES } from './nodes.js';

/** @import {Gateway, Route, Rule, Service} from './network.js' */
/**
 * How the viewer reaches the cluster. `nodeAddress` is empty if it is not known.
 * @typedef {{isLocal: boolean, nodeAddress: string, ingressPorts: {http: number, https: number}}} Access
 */

/** The ports of well-known programs that do not speak HTTP, such as SSH, DNS and databases. */
const OTHER_PORTS = new Set([22, 25, 53, 1433, 1883, 3306, 4222, 5432, 5672, 6379, 9092, 11211, 27017]);

/** @returns {Access} */
export function clusterAccess() {
  const nodes = live(NODES, '').items.filter((node) => node.isReady);
  const node = nodes.find((it) => it.ingressPorts) ?? nodes.at(0);
  return {
    isLocal: isLocalCluster(),
    nodeAddress: node?.externalAddress || node?.address || '',
    ingressPorts: node?.ingressPorts ?? { http: 80, https: 443 },
  };
}

/**
 * A list of one URL, or of none if the host is a wildcard or is no host name.
 * @param {boolean} isTls
 * @param {string} host
 * @param {number} port
 * @param {string} path Of a regular expression, only the literal start is used.
 */
function urlOf(isTls, host, port, path = '/') {
  const isIpv6 = /^[\da-f]*:[\da-f:.]+$/i.test(host);
  if (!isIpv6 && !/^[\w.-]+$/.test(host)) return [];
  try {
    const url = new URL(`${isTls ? 'https' : 'http'}://${isIpv6 ? `[${host}]` : host}:${port}`);
    url.pathname = path.replace(/^\^/, '').replace(/\.?[*+?([{|$\\].*/s, '');
    return [url.href];
  } catch {
    // A name such as `1.2.3.4.5` is valid for Kubernetes, but not for a browser.
    return [];
  }
}

/**
 * The hosts for a port that is open at these addresses. A local cluster relays it to localhost.
 * @param {string[]} addresses
 * @param {Access} access
 */
function hostsOf(addresses, { isLocal }) {
  return isLocal ? ['localhost'] : addresses.slice(0, 1);
}

/**
 * @param {Service} service
 * @param {Access} access
 */
export function serviceUrls({ type, ports, externalAddresses }, access) {
  return ports.flatMap(({ name, protocol, appProtocol, port, nodePort }) => {
    const isHttp = appProtocol ? /^https?$/i.test(appProtocol) : !OTHER_PORTS.has(port) && !name.startsWith('grpc');
    if (protocol !== 'TCP' || !isHttp) return [];
    const isTls = /^https/i.test(appProtocol || name) || port === 443 || port === 8443;
    if (externalAddresses.length > 0) {
      const hosts = type === 'LoadBalancer' ? hostsOf(externalAddresses, access) : externalAddresses.slice(0, 1);
      return hosts.flatMap((host) => urlOf(isTls, host, port));
    }
    return nodePort ? hostsOf([access.nodeAddress], access).flatMap((host) => urlOf(isTls, host, nodePort)) : [];
  });
}

/**
 * The Gateways of a route that the viewer may see.
 * @param {Route} route
 */
export function gatewaysOf({ parents }) {
  return parents.flatMap(({ namespace, name }) => live(GATEWAYS, namespace).items.filter((it) => it.name === name));
}

/**
 * @param {Route} route
 * @param {Rule} rule
 * @param {Access} access
 * @param {Gateway[]} gateways
 */
export function ruleUrls(route, { host, path, isTls }, access, gateways = gatewaysOf(route)) {
  if (route.kind === 'Ingress') {
    const port = access.ingressPorts[isTls ? 'https' : 'http'];
    return (host ? [host] : hostsOf(route.addresses, access)).flatMap((it) => urlOf(isTls, it, port, path));
  }
  if (route.kind !== 'HTTPRoute') return [];
  // Without a Gateway to name the listeners, the usual port is the best guess.
  if (gateways.length === 0) return urlOf(false, host, 80, path);
  const urls = route.parents.flatMap((parent) => {
    const gateway = gateways.find((it) => it.namespace === parent.namespace && it.name === parent.name);
    return (gateway?.listeners ?? [])
      .filter(({ name, port }) => (parent.sectionName ?? name) === name && (parent.port ?? port) === port)
      .filter(({ protocol }) => protocol === 'HTTP' || protocol === 'HTTPS')
      .flatMap(({ protocol, port, hostname }) => {
        const narrower = matchesHost(hostname, host) ? host : matchesHost(host, hostname) ? hostname : undefined;
        if (narrower === undefined) return [];
        const hosts = narrower ? [narrower] : hostsOf(gateway?.addresses ?? [], access);
        // A node that moves the ports of Ingresses moves these two of Gateways too.
        const actual = { 80: access.ingressPorts.http, 443: access.ingressPorts.https }[port] ?? port;
        return hosts.flatMap((it) => urlOf(protocol === 'HTTPS', it, actual, path));
      });
  });
  return urls.sort((a, b) => Number(b.startsWith('https')) - Number(a.startsWith('https')));
}

/**
 * All URLs that lead to a Service: those of Ingresses and routes first, and then its own.
 * @param {Service} service
 * @param {Route[]} routes
 * @param {Access} access
 */
export function urlsOfService(service, routes, access) {
  const routed = routes.flatMap((route) =>
    route.rules.filter((rule) => leadsTo(rule, service)).flatMap((rule) => ruleUrls(route, rule, access)),
  );
  return [...new Set([...routed, ...serviceUrls(service, access)])];
}

/**
 * @param {Rule} rule
 * @param {Service} service
 */
export function leadsTo({ backends }, { namespace, name }) {
  return backends.some((it) => it.namespace === namespace && it.name === name);
}
