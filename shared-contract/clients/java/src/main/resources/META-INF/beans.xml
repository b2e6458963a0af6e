<?xml version="1.0" encoding="UTF-8"?>
<!-- Enables the interceptors of JtaReceipts in an application with CDI and JTA. -->
<beans xmlns="https://jakarta.ee/xml/ns/jakartaee" version="4.0" bean-discovery-mode="annotated">
  <scan>
    <exclude name="countersign.*">
      <if-class-not-available name="jakarta.transaction.Transactional"/>
    </exclude>
  </scan>
</beans>
