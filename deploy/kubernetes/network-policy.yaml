# Workers talk to the aggregator and to the name service, and nobody talks to workers. The aggregator only downloads.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: aggregator
  namespace: neurofed
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: aggregator
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: worker
        - podSelector: # who starts and watches runs, and shows a certificate for it
            matchLabels:
              neurofed/client: "true"
      ports:
        - {protocol: TCP, port: 9050}
  egress:
    - to: # pretrained networks, from the internet but not from the cluster's own networks
        - ipBlock:
            cidr: 0.0.0.0/0
            except: [10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16]
        - ipBlock:
            cidr: 2000::/3
      ports:
        - {protocol: TCP, port: 443}
    - to:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              k8s-app: kube-dns
      ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: worker
  namespace: neurofed
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: worker
  policyTypes: [Ingress, Egress]
  ingress: []
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: aggregator
      ports:
        - {protocol: TCP, port: 9050}
    - to:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              k8s-app: kube-dns
      ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
